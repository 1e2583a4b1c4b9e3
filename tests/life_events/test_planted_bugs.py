"""The cells can fail: each of these bugs is found by a cell that passes without it."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.life_events import events
from tests.life_events.table import ROWS, check_cell
from zmqcluster.stores.memory import RowTable
from zmqcluster.stores.sqlite import SqliteStore
from zmqcluster.stores.store import Change
from zmqcluster.testing import SimulatedStore, Simulation


async def find_nothing(*_: object) -> AsyncIterator[object]:
    for each in ():
        yield each


def accept_each_instance(store: SimulatedStore, change: Change) -> bool:
    """A negative revision is still refused: that is how a node asks whether the row exists."""
    return change.loaded >= 0 or change.key not in store.rows


BUGS = {
    "stale commits are accepted": (SimulatedStore, "_accepts", accept_each_instance),
    "nobody is woken": (SimulatedStore, "due", find_nothing),
    "rows are not written": (RowTable, "write", lambda *_: None),
    "an export has no letters": (SqliteStore, "letters", find_nothing),
    "an export has no rows": (SqliteStore, "rows_of", find_nothing),
    "a shutdown is a kill": (Simulation, "stop", Simulation.crash),
    "the partition does not happen": (Simulation, "cut", lambda *_: None),
}
WRONG_OUTCOME, NO_EVENT = "but promised is", "not true within"


@pytest.mark.parametrize(
    ("bug", "row_name", "event", "finding"),
    [
        ("stale commits are accepted", "Attributes", events.freeze_in_handler, WRONG_OUTCOME),
        ("stale commits are accepted", "SentLetters", events.partition_in_handler, WRONG_OUTCOME),
        ("nobody is woken", "Alarms", events.sleep, WRONG_OUTCOME),
        ("nobody is woken", "Timeouts", events.max_awake, WRONG_OUTCOME),
        ("nobody is woken", "Jobs", events.kill, "is unfinished"),
        ("rows are not written", "Replies", events.kill_in_commit, "ran again"),
        ("an export has no letters", "ReceivedLetters", events.export_and_import, WRONG_OUTCOME),
        ("an export has no rows", "TableRows", events.export_and_import, WRONG_OUTCOME),
        ("a shutdown is a kill", "Streams", events.stop, WRONG_OUTCOME),
        ("a shutdown is a kill", "Followers", events.stop_in_handler, WRONG_OUTCOME),
        ("a shutdown is a kill", "StepCalls", events.stop_in_handler, WRONG_OUTCOME),
        ("the partition does not happen", "LogRows", events.partition, NO_EVENT),
    ],
)
@pytest.mark.always
def test_cell_finds_bug(
    bug: str, row_name: str, event: events.Event, finding: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (row,) = (each for each in ROWS if each.__name__ == row_name)
    monkeypatch.setattr(*BUGS[bug])
    with pytest.raises(AssertionError, match=finding):
        check_cell(row, event, 4, tmp_path)
