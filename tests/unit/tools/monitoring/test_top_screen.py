"""Interactive screen of ``top``, driven by textual's pilot, with invented data."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from tests.support.command_line.inspected_node import NODE, PROCESS
from zmqcluster.errors import NoProcessError
from zmqcluster.tools.monitoring.inspect import Branch, Order
from zmqcluster.tools.monitoring.top import NodeSnapshot

pytest.importorskip("textual", reason="textual is not installed: pip install 'zmqcluster[tui]'")

from textual.widgets import DataTable, Static, Tree

from zmqcluster.tools.monitoring.top_screen import TopScreen

LEDGER = Branch("accounts", PROCESS.pid, "Ledger", ("accounts",), "worker", "running")
BOOKS = Branch(None, PROCESS.pid, "Books", (), "supervisor", "running", (LEDGER,), 7)
OTHER = replace(PROCESS, names=("receipts",), queued=1)


class Snapshots:
    """Returns snapshots, and records the requested orders."""

    def __init__(self) -> None:
        self.orders: list[Order] = []
        self.failure: Exception | None = None

    async def __call__(self, order: Order) -> NodeSnapshot:
        self.orders.append(order)
        if self.failure is not None:
            raise self.failure
        return NodeSnapshot(NODE, [BOOKS], [PROCESS, OTHER] if order == "queued" else [OTHER])


async def until_shown(pilot: Any, text: str) -> None:
    """Wait until the summary contains ``text``."""
    for _ in range(100):
        summary = pilot.app.query_one("#summary", Static)
        if any(text in summary.render_line(row).text for row in range(summary.size.height)):
            return
        await asyncio.sleep(0.01)
    raise AssertionError(f"never shown: {text}")


def test_screen_shows_the_node_its_trees_and_its_processes() -> None:
    async def main() -> None:
        app = TopScreen(Snapshots(), every_s=3600)
        async with app.run_test(size=(120, 30)) as pilot:
            await until_shown(pilot, "a@h:1  os pid 4711")
            tree = app.query_one("#trees", Tree)
            (books,) = tree.root.children
            assert str(books.label) == "Books"
            assert [str(child.label) for child in books.children] == ["Ledger (accounts)", "... and 7 more"]
            table = app.query_one(DataTable)
            assert [[*map(str, table.get_row_at(row)[1:4])] for row in range(table.row_count)] == [
                ["accounts", "waiting", "12"],
                ["receipts", "waiting", "1"],
            ]
            await pilot.press("q")
        assert app.failure is None

    asyncio.run(main())


def test_screen_when_paused_then_it_refreshes_only_for_another_order() -> None:
    async def main() -> None:
        snapshots = Snapshots()
        app = TopScreen(snapshots, every_s=0.05)
        async with app.run_test(size=(120, 30)) as pilot:
            await until_shown(pilot, "processes by queued")
            await pilot.press("p")
            await pilot.pause()
            count = len(snapshots.orders)
            await asyncio.sleep(0.1)
            assert len(snapshots.orders) == count
            await pilot.press("o")
            await until_shown(pilot, "processes by memory_bytes  paused")
            assert snapshots.orders[count:] == ["memory_bytes"]
            assert app.query_one(DataTable).row_count == 1
            await pilot.press("p")
            while len(snapshots.orders) < count + 3:
                await asyncio.sleep(0.01)

    asyncio.run(main())


def test_screen_when_a_snapshot_fails_then_it_closes_with_the_error() -> None:
    async def main() -> None:
        snapshots = Snapshots()
        snapshots.failure = NoProcessError("orders")
        app = TopScreen(snapshots, every_s=3600)
        async with app.run_test(size=(120, 30)):
            for _ in range(100):
                if app.failure is not None:
                    break
                await asyncio.sleep(0.01)
        assert app.failure is snapshots.failure

    asyncio.run(main())


@pytest.mark.parametrize(
    ("key", "shown"),
    [("logs[/var/log]",) * 2, ("[team]lobby",) * 2, (":smile: \\[a]",) * 2, ("a\x1b[2J\nb", r"a\u001b[2J\nb")],
)
def test_keys_are_not_markup(key: str, shown: str) -> None:
    async def take_snapshot(_: Order) -> NodeSnapshot:
        books = replace(BOOKS, label=key, children=(replace(LEDGER, label=key),))
        return NodeSnapshot(replace(NODE, name=key), [books], [replace(PROCESS, names=(key,))])

    async def main() -> None:
        app = TopScreen(take_snapshot, every_s=3600)
        async with app.run_test(size=(160, 30)) as pilot:
            await until_shown(pilot, f"{shown}  os pid")
            await pilot.pause()
            tree, table = app.query_one("#trees", Tree), app.query_one(DataTable)
            assert all(shown in line.text for line in (tree.render_line(0), tree.render_line(1), table.render_line(1)))
        assert app.failure is None

    asyncio.run(main())
