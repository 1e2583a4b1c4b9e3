"""Files of donations as people save them: each gives the same rows, or a message that names the cause."""

from decimal import Decimal
from pathlib import Path

import pytest

from zmqcluster.demo import reader
from zmqcluster.demo.program import SAMPLE

HEADER = "id,donor,region,amount,currency\n"
CLEAN = HEADER + "A,Zoë,Europe,1234.50,EUR\nB,D-2,Maghreb,694.70,MAD\nC,D-2,Maghreb,12.00,MAD\n"
ROWS = [("A", "Zoë", "1234.50", "EUR"), ("B", "D-2", "694.70", "MAD"), ("C", "D-2", "12.00", "MAD")]


def written(folder: Path, text: str | bytes) -> Path:
    path = folder / "donations.csv"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return path


def with_commas(text: str) -> str:
    return text.replace(",", ";").replace(".", ",")


FORMS: dict[str, str | bytes] = {
    "UTF-8 with a byte-order mark": CLEAN.encode("utf-8-sig"),
    "line ends of Windows": CLEAN.replace("\n", "\r\n"),
    "line ends of the old Mac": CLEAN.replace("\n", "\r"),
    "tabs": CLEAN.replace(",", "\t"),
    "semicolons": CLEAN.replace(",", ";"),
    "semicolons and decimal commas": with_commas(CLEAN),
    "thousands points and decimal commas": with_commas(CLEAN).replace("1234,50", "1.234,50"),
    "thousands spaces": with_commas(CLEAN).replace("1234,50", "1\u00a0234,50"),
    "thousands commas": CLEAN.replace("1234.50", '"1,234.50"'),
    "column names in capitals, with spaces": CLEAN.replace(HEADER, "ID, Donor ,REGION,Amount, Currency\n"),
    "a title and an empty row above": "Donations 2026,,,,\n\n" + CLEAN,
    "a sep= line": "sep=,\n" + CLEAN,
    "empty rows, and rows of separators": CLEAN.replace("B,", "\n,,,,\nB,") + ",,,,\n",
    "a separator at the end of each line": CLEAN.replace("\n", ",\n"),
    "every field in quotes": "\n".join('"' + line.replace(",", '","') + '"' for line in CLEAN.splitlines()),
    "a currency sign in the cell": CLEAN.replace("1234.50", "€1234.50"),
    "the currency's code in the cell": CLEAN.replace("1234.50", "1234.50 EUR"),
    "currencies in small letters": CLEAN.replace("EUR", "eur"),
    "full-width digits": CLEAN.replace("1234", "１２３４"),
    "accents as characters of their own": CLEAN.replace("ë", "e\u0308"),
}


@pytest.mark.parametrize("content", FORMS.values(), ids=FORMS)
def test_ordinary_form_when_read_then_the_rows_are_those_of_the_clean_file(
    tmp_path: Path, content: str | bytes
) -> None:
    found = reader.read(written(tmp_path, content))
    assert [(each.id, each.donor, str(each.amount), each.currency) for each in found.donations] == ROWS
    assert found.bad == []


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-le"])
def test_other_encoding_is_refused_with_the_cure(tmp_path: Path, encoding: str) -> None:
    with pytest.raises(reader.UnreadableFile, match='not UTF-8 text: save it as "CSV UTF-8"'):
        reader.read(written(tmp_path, CLEAN.encode(encoding)))


def test_one_comma_when_the_file_has_decimal_points_then_it_is_for_thousands(tmp_path: Path) -> None:
    found = reader.read(written(tmp_path, CLEAN + 'D,D-3,r,"2,000",EUR\n'))
    assert found.donations[-1].amount == 2000


def test_one_comma_when_the_file_does_not_say_what_it_means_then_the_row_is_reported(tmp_path: Path) -> None:
    found = reader.read(written(tmp_path, HEADER.replace(",", ";") + "A;D-1;r;1,234;EUR\nB;D-1;r;7;EUR\n"))
    assert [each.id for each in found.donations] == ["B"]
    problem = "amount '1,234' may have cents or thousands: the file does not say which"
    assert found.bad == [reader.BadRow(2, problem)]


def test_sample_when_read_then_it_has_10000_donations_of_1000_donors() -> None:
    good, bad = reader.read(SAMPLE)
    assert (len(good), len({each.donor for each in good}), bad) == (10_000, 1_000, [])


def test_columns_when_in_another_order_then_amounts_are_exact(tmp_path: Path) -> None:
    good, bad = reader.read(written(tmp_path, "amount,id,currency,region,donor,note\n0.10,A,EUR,Europe,D-1,x\n"))
    assert [(each.id, each.donor, each.amount) for each in good] == [("A", "D-1", Decimal("0.10"))]
    assert bad == []


BAD_ROWS = {
    "A,D-1,r,ten,EUR": "amount 'ten' is not a number",
    "A,D-1,r,1.2.3,EUR": "amount '1.2.3' is not a number",
    'A,D-1,r,"10.00,EUR': "a quote is not closed",
    "A,,r,10.00,EUR": "donor is empty",
    "A,D-1,r,-3,EUR": "amount -3 is not between 0 and 1,000,000,000,000,000",
    "A,D-1,r,0,EUR": "amount 0 is not between 0 and 1,000,000,000,000,000",
    "A,D-1,r,NaN,EUR": "amount NaN is not between 0 and 1,000,000,000,000,000",
    "A,D-1,r,1e40,EUR": "amount 1e40 is not between 0 and 1,000,000,000,000,000",
    f"A,D-1,r,{'9' * 100},EUR": f"amount {'9' * 60}... is not between 0 and 1,000,000,000,000,000",
    "A,D-1,r,1.0001,EUR": "amount 1.0001 has fractions of a cent",
    "A,D-1,r,$5.00,EUR": "amount '$5.00' is not in EUR",
    "A,D-1,r,5.00,Euros": "currency 'Euros' is not a code of three letters",
    "A,D-1,r,1.00,EUR,x": "6 fields, not 5",
    "A,D-1": "2 fields, not 5",
    "GOOD,D-1,r,1.00,EUR": "id GOOD is a duplicate",
}


@pytest.mark.parametrize(("row", "problem"), BAD_ROWS.items(), ids=BAD_ROWS.values())
def test_bad_row_when_read_then_it_is_reported_with_its_line_and_the_rest_is_kept(
    tmp_path: Path, row: str, problem: str
) -> None:
    text = f"{HEADER}GOOD,D-1,r,1.00,EUR\n\n{row}\nLAST,D-2,r,2.00,EUR\n"
    good, bad = reader.read(written(tmp_path, text))
    assert [each.id for each in good] == ["GOOD", "LAST"]
    assert bad == [reader.BadRow(4, problem)]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "the file is empty; its first line names the columns id, donor, region, amount, currency"),
        ("id,donor,region,currency\n", "no line names the column amount; the first line is 'id,donor,region,currency'"),
        (";" * 100, f"the first line is '{';' * 60}...'"),
        (b"PK\x03\x04\xff, an Excel workbook", "save it as .CSV UTF-8"),
    ],
)
def test_unusable_file_when_read_then_the_error_says_why(tmp_path: Path, text: str | bytes, problem: str) -> None:
    with pytest.raises(reader.UnreadableFile, match=problem):
        reader.read(written(tmp_path, text))


@pytest.mark.parametrize("text", ["id,donor,amount,currency\nA,D-1,5,EUR\n", HEADER + "A,D-1,,5,EUR\n"])
def test_region_may_be_left_out(tmp_path: Path, text: str) -> None:
    good, bad = reader.read(written(tmp_path, text))
    assert ([(each.region, each.amount) for each in good], bad) == ([("", 5)], [])
