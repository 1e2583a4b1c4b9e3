"""The table: each row in owned/ against each event in events.py."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

from tests.life_events.events import EVENTS, Event
from tests.life_events.life import Life
from tests.life_events.row import Row


def row_in(file: Path) -> type[Row]:
    """Return the class that is named after its file."""
    return getattr(import_module(f"tests.life_events.owned.{file.stem}"), file.stem.title().replace("_", ""))


ROWS = [row_in(file) for file in sorted(Path(__file__).with_name("owned").glob("*.py"))]


def check_cell(row: type[Row], event: Event, shards: int | None, folder: Path) -> None:
    (promised,) = row.promises_for(EVENTS[event])
    with Life(row, shards, folder) as life:
        event(life)
        outcome = life.end()
        assert outcome == promised, f"{outcome}, but promised is {promised}\n{life.runs}"
        life.row.check_afterwards()
    # The package keeps the classes that the row has defined. They refer to these two, and so to the whole cluster.
    vars(life.row).clear()
    vars(life).clear()
