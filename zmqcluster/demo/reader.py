"""CSV reader for donations, as people and spreadsheets save them.

The file must be UTF-8. Its separator and its decimal sign are detected. An ambiguous row is never guessed, but reported
with its line number, and skipped.
"""

import csv
import re
import unicodedata
from collections.abc import Iterator
from decimal import Decimal, InvalidOperation
from pathlib import Path
from typing import NamedTuple

from zmqcluster.demo.finance import Donation

COLUMNS = ("id", "donor", "region", "amount", "currency")
REQUIRED = ("id", "donor", "amount", "currency")
HEADER_LINES_MAX = 30  # titles and notes above the names of the columns
QUOTED_LINES_MAX = 10  # an unclosed quote must not swallow the rest of the file
SHOWN_MAX = 60  # characters of an invalid field in a message
AMOUNT_MAX = Decimal(10) ** 15  # Decimal computes with 28 digits
CENT = Decimal("0.01")
SIGNS = {"€": "EUR", "£": "GBP", "$": "USD CAD AUD NZD SGD HKD MXN", "¥": "JPY CNY", "₹": "INR", "₨": "PKR INR"}


class UnreadableFile(Exception):
    """The whole file cannot be used; the message says why."""


class BadRow(NamedTuple):
    line: int
    problem: str


class Contents(NamedTuple):
    """The valid rows and the invalid ones."""

    donations: list[Donation]
    bad: list[BadRow]


def read(path: Path) -> Contents:
    """Read the donations in the file ``path``.

    Raises:
        UnreadableFile: the file cannot be read, is not UTF-8 text, or no line names the columns.
    """
    try:
        lines = path.read_text("utf-8-sig").split("\n")
    except OSError as error:
        raise UnreadableFile(f"{path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise UnreadableFile(f'{path}: it is not UTF-8 text: save it as "CSV UTF-8"') from error
    top, separator = _header(path, lines)
    header = _columns(lines[top], separator)
    rows = list(_rows(lines, top + 1, separator))
    amounts = [fields[header.index("amount")] for _, fields in rows if len(fields) == len(header)]
    marks = {mark for amount in amounts if (mark := _decimal_mark(_bare(amount)))}
    usual_mark = marks.pop() if len(marks) == 1 else None
    good: dict[str, Donation] = {}
    bad: list[BadRow] = []
    for number, fields in rows:
        try:
            donation = _donation(header, fields, usual_mark)
            if donation.id in good:
                raise ValueError(f"id {_short(donation.id)} is a duplicate")
            good[donation.id] = donation
        except ValueError as error:
            bad.append(BadRow(number, str(error)))
    return Contents(list(good.values()), bad)


def _header(path: Path, lines: list[str]) -> tuple[int, str]:
    """Return the index of the line that names the columns, and the separator."""
    for index, line in enumerate(lines[:HEADER_LINES_MAX]):
        for separator in ",;\t|":
            if set(REQUIRED) <= set(_columns(line, separator)):
                return index, separator
    first = next((line for line in lines if line.strip()), None)
    if first is None:
        raise UnreadableFile(f"{path}: the file is empty; its first line names the columns {', '.join(COLUMNS)}")
    named = max((_columns(line, separator) for line in lines[:HEADER_LINES_MAX] for separator in ",;\t|"), key=_known)
    missing = ", ".join(column for column in REQUIRED if column not in named)
    raise UnreadableFile(f"{path}: no line names the column {missing}; the first line is {_short(first)!r}")


def _known(columns: list[str]) -> int:
    return len(set(COLUMNS) & set(columns))


def _columns(line: str, separator: str) -> list[str]:
    return [_clean(field).casefold() for field in next(csv.reader([line], delimiter=separator), [])]


def _rows(lines: list[str], index: int, separator: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the line number and the fields of each row that is not empty; no fields if a quote is not closed."""
    while index < len(lines):
        row, count = lines[index], 1
        while row.count('"') % 2 and count < QUOTED_LINES_MAX and index + count < len(lines):
            row += "\n" + lines[index + count]  # a field in quotes may have line breaks
            count += 1
        if row.count('"') % 2:
            yield index + 1, []
            count = 1
        else:
            parsed = csv.reader(row.splitlines(keepends=True), delimiter=separator)
            fields = [_clean(field) for field in next(parsed, [])]
            if any(fields):
                yield index + 1, fields
        index += count


def _clean(field: str) -> str:
    """Remove spaces around the text, colour codes and control characters; join letters and their accents."""
    text = re.sub(r"\x1b\[[\d;]*m", "", field).replace("\t", " ")
    text = "".join(letter for letter in text if letter == "\n" or unicodedata.category(letter) != "Cc")
    return unicodedata.normalize("NFC", text).strip()


def _donation(header: list[str], fields: list[str], usual_mark: str | None) -> Donation:
    if not fields:
        raise ValueError("a quote is not closed")
    if len(fields) != len(header):
        raise ValueError(f"{len(fields)} fields, not {len(header)}")
    values = {"region": "", **dict(zip(header, fields, strict=True))}
    for column in REQUIRED:
        if not values[column]:
            raise ValueError(f"{column} is empty")
    currency = unicodedata.normalize("NFKC", values["currency"]).upper().rstrip(".")
    if not re.fullmatch("[A-Z]{3}", currency):
        raise ValueError(f"currency {_short(values['currency'])!r} is not a code of three letters")
    return Donation(
        values["id"], values["donor"], values["region"], _amount(values["amount"], currency, usual_mark), currency
    )


def _amount(text: str, currency: str, usual_mark: str | None) -> Decimal:
    for letter in text:
        if letter in SIGNS and currency not in SIGNS[letter]:
            raise ValueError(f"amount {_short(text)!r} is not in {currency}")
    number = re.sub(f"^{currency}_*|_*{currency}$", "", _bare(text), flags=re.IGNORECASE)
    mark = _decimal_mark(number)
    if mark is None:
        mark = usual_mark
        if mark is None:
            raise ValueError(f"amount {_short(text)!r} may have cents or thousands: the file does not say which")
    whole, _, part = number.partition(mark) if mark else (number, "", "")
    first, *groups = re.split("[.,_]", whole)
    try:
        if groups and not (first.lstrip("+-").isdigit() and re.fullmatch(r"(\d{2,3} )*\d{3}", " ".join(groups))):
            raise InvalidOperation
        amount = Decimal(f"{first}{''.join(groups)}.{part}" if part else first + "".join(groups))
    except InvalidOperation:
        raise ValueError(f"amount {_short(text)!r} is not a number") from None
    if not amount.is_finite() or not 0 < amount < AMOUNT_MAX:
        raise ValueError(f"amount {_short(text)} is not between 0 and {AMOUNT_MAX:,}")
    if amount != amount.quantize(CENT):
        raise ValueError(f"amount {text} has fractions of a cent")
    return amount


def _bare(amount: str) -> str:
    """Return ``amount`` without currency signs, and with ``_`` for spaces and apostrophes between thousands."""
    plain = unicodedata.normalize("NFKC", amount).strip()
    letters = "".join(letter for letter in plain if unicodedata.category(letter) != "Sc")
    return re.sub(r"[\s'’]", "_", letters.strip())


def _decimal_mark(number: str) -> str | None:
    """Return the decimal sign of ``number``, or an empty string; None: ``1,234`` may have cents or thousands."""
    marks = [letter for letter in number if letter in ".,"]
    if len(set(marks)) == 2:
        return marks[-1]
    if len(marks) == 1 and re.fullmatch(r"[+-]?[1-9]\d{0,2}[.,]\d{3}", number):
        return None
    return marks[0] if len(marks) == 1 else ""


def _short(text: str) -> str:
    return text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}..."
