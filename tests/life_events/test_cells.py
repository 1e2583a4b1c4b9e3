"""Everything that a worker owns, against every event of its life. README.md explains how to add to the table."""

from pathlib import Path

import pytest

from tests.life_events.events import EVENTS, Event
from tests.life_events.promises import Fate, NotApplicable
from tests.life_events.row import Row
from tests.life_events.table import ROWS, check_cell

CELLS = [
    (row, event)
    for row in ROWS
    for event, fate in EVENTS.items()
    if not any(isinstance(promise, NotApplicable) for promise in row.promises_for(fate))
]


@pytest.mark.parametrize("shards_count", [None, 4], ids=["plain", "shards"])
@pytest.mark.parametrize(("row", "event"), CELLS)
def test_cell(row: type[Row], event: Event, shards_count: int | None, tmp_path: Path) -> None:
    check_cell(row, event, shards_count, tmp_path)


@pytest.mark.parametrize("row", ROWS)
def test_no_cell_is_missing(row: type[Row]) -> None:
    """For each event, a row has exactly one promise, or the reason why there is none."""
    assert [event.__name__ for event, fate in EVENTS.items() if len(row.promises_for(fate)) != 1] == []
    assert all(promise.reason for promise in row.promises.values() if isinstance(promise, NotApplicable))


def test_each_fate_has_an_event() -> None:
    assert set(EVENTS.values()) == set(Fate)
