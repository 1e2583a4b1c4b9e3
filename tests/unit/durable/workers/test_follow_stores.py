"""``follow`` on SQLite and PostgreSQL: a position outlasts its node, but not a restore. See also tests/simulation."""

from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.postgres_server import new_database
from zmqcluster.__main__ import main as command

pytestmark = both_layouts

LARGEST = "x" * (1024 * 1024 - 5)  # fills a page by itself


class Ticker(zc.GenServer, durable="test followed tickers"):
    events: zc.Log[str]

    @zc.call
    def report(self, event: str) -> None:
        self.events.append(event)


tickers = zc.Workers(Ticker)


async def report_and_read(event: str, after: str | None) -> tuple[str, str] | zc.PositionError:
    """Return the first item after ``after``, with the text of its position."""
    await zc.Supervisor.start_link([tickers])
    await tickers["k"].report(event)
    try:
        position, item = await anext(tickers["k"].events.follow(after))
    except zc.PositionError as error:
        return error
    return str(position), item


@pytest.mark.parametrize("kind", ["sqlite", "postgres"])
def test_position_is_refused_after_a_restore_even_if_the_same_item_is_there(kind: str, tmp_path: Path) -> None:
    store, backup = str(tmp_path / "state.db") if kind == "sqlite" else new_database(), str(tmp_path / "backup.db")
    first, _ = zc.run(report_and_read, LARGEST, None, store=store)
    assert command(["backup", backup, "--store", store]) == 0
    second, item = zc.run(report_and_read, "goal", first, store=store)
    assert item == "goal" and second.startswith("1-")
    assert command(["restore", backup, "--replace", "--store", store]) == 0
    error = zc.run(report_and_read, "goal", second, store=store)
    assert isinstance(error, zc.LogReplaced) and "a backup was restored" in str(error)


def test_node_without_a_store_and_a_network_is_told_at_once() -> None:
    async def main() -> None:
        with pytest.raises(zc.ConfigError, match="needs a store"):
            await anext(tickers["k"].events.follow())

    zc.run(main)
