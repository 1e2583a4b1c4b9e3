"""Text tables for terminals, and the formats of values in tables and sentences."""

from collections.abc import Sequence

from zmqcluster.support.shown_text import printable


def columns(header: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the header and a line for each row; each column is as wide as its longest value."""
    lines = [[*map(printable, row)] for row in (header, *rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in lines]


def count(number: int | None) -> str:
    """Return ``1,234``; an empty string for None."""
    return "" if number is None else f"{number:,}"


def capped_count(number: int, number_max: int) -> str:
    """As ``count``, and ``1,000+`` if the counting has stopped at ``number_max``."""
    return f"{number:,}+" if number >= number_max else count(number)


def duration(seconds_total: float | None) -> str:
    """Return ``1h 02m`` or ``2m 03s``; an empty string for None."""
    if seconds_total is None:
        return ""
    minutes, seconds = divmod(int(max(0.0, seconds_total)), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}h {minutes:02}m" if hours else f"{minutes}m {seconds:02}s"


def short_duration(seconds: float | None) -> str:
    """Return ``0.25 ms``, ``13 ms`` or ``4.2 s``, and a minute or more as ``duration``."""
    if seconds is None or seconds >= 60:
        return duration(seconds)
    if seconds >= 1:
        return f"{seconds:.1f} s"
    return f"{seconds * 1000:.0f} ms" if seconds >= 0.01 else f"{seconds * 1000:.2f} ms"


def listed(names: Sequence[str], names_max: int | None = None) -> str:
    """Return ``a, b and c``; for more than ``names_max`` names ``a, b, c and 7 more``."""
    if names_max is not None and len(names) > names_max:
        names = [*names[: names_max - 1], f"{len(names) - names_max + 1:,} more"]
    *first, last = names
    return f"{', '.join(first)} and {last}" if first else last


def size(count_bytes: int | None) -> str:
    """Return ``512 B``, ``3.2 kB`` or ``41.0 MB``; an empty string for None."""
    if count_bytes is None:
        return ""
    if count_bytes < 1_000:
        return f"{count_bytes} B"
    return f"{count_bytes / 1e3:.1f} kB" if count_bytes < 1_000_000 else f"{count_bytes / 1e6:.1f} MB"
