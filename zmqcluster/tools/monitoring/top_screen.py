"""Interactive screen of ``top``, built with textual: the extra ``zmqcluster[tui]``.

    ┌ the node, its peers and registries ──────────────────────┐
    ├ its supervision trees ──┬ its processes, longest queue ──┤
    └ q quit  o order  p pause ────────────────────────────────┘

Rule: the next snapshot is requested ``every_s`` seconds after the last one has arrived, so there is one request at a
time. The content is that of plain ``top``.
"""

import asyncio
import contextlib
import logging
import os
import select
import signal
import sys
from typing import Any, ClassVar

from rich.text import Text
from textual import work
from textual.app import App, ComposeResult
from textual.binding import BindingType
from textual.containers import Horizontal
from textual.widgets import DataTable, Footer, Static, Tree
from textual.widgets.tree import TreeNode

from zmqcluster.support.shown_text import printable
from zmqcluster.support.system.threads import Thread
from zmqcluster.tools.monitoring.inspect import Branch, Order
from zmqcluster.tools.monitoring.top import (
    PROCESS_COLUMNS,
    NodeSnapshot,
    TakeSnapshot,
    branch_title,
    process_cells,
    summary,
    with_snapshots,
)

ORDERS: tuple[Order, ...] = ("queued", "memory_bytes", "pid")


def top_screen(name: str, *, every_s: float = 1.0, **security: Any) -> None:
    """Show the node ``name`` until the user quits. Raises as ``top.with_snapshots``."""

    async def show(take_snapshot: TakeSnapshot) -> None:
        await take_snapshot("queued")  # raises connection errors before the screen opens
        logging.getLogger("zmqcluster").addHandler(logging.NullHandler())  # keeps log lines off the screen
        Thread(target=_exit_on_hangup, args=(sys.stdin.fileno(),), daemon=True).start()
        screen = TopScreen(take_snapshot, every_s)
        await screen.run_async()
        if screen.failure is not None:
            raise screen.failure

    with_snapshots(name, show, **security)


def _exit_on_hangup(terminal: int) -> None:
    """Exit when ``terminal`` is closed, as the kernel does for processes whose controlling terminal it is.

    Textual keeps running instead: it reads end-of-file in a loop, and a write that cannot finish blocks the event loop
    forever. This runs in a thread, because no callback and not even SIGTERM would be handled.
    """
    hangup = select.poll()
    hangup.register(terminal, 0)
    if any(event & select.POLLHUP for _, event in hangup.poll()):  # some systems cannot poll a terminal
        os._exit(128 + signal.SIGHUP)


class TopScreen(App[None]):
    """The screen; ``failure`` is the error that closed it."""

    CSS = """
    #summary { height: auto; padding: 0 1; background: $boost; }
    #trees { width: 2fr; }
    #processes { width: 5fr; }
    """
    BINDINGS: ClassVar[list[BindingType]] = [
        ("q", "quit", "Quit"),
        ("o", "order", "Order"),
        ("p", "pause", "Pause"),
    ]
    ENABLE_COMMAND_PALETTE = False

    def __init__(self, take_snapshot: TakeSnapshot, every_s: float) -> None:
        super().__init__()
        self.failure: Exception | None = None
        self._take_snapshot = take_snapshot
        self._every_s = every_s
        self._order: Order = ORDERS[0]
        self._is_paused = False
        self._refresh_now = asyncio.Event()

    def compose(self) -> ComposeResult:
        yield Static(id="summary", markup=False)
        with Horizontal():
            yield Tree[None]("trees", id="trees")
            yield DataTable[Text](id="processes", cursor_type="row", zebra_stripes=True)
        yield Footer()

    def on_mount(self) -> None:
        self.query_one("#trees", Tree).show_root = False
        self.query_one(DataTable).add_columns(*PROCESS_COLUMNS)
        self._refresh_repeatedly()

    def action_order(self) -> None:
        """Switch the order of the processes: queue, memory, pid."""
        self._order = ORDERS[(ORDERS.index(self._order) + 1) % len(ORDERS)]
        self._refresh_now.set()

    def action_pause(self) -> None:
        """Pause or resume."""
        self._is_paused = not self._is_paused
        self._refresh_now.set()

    @work
    async def _refresh_repeatedly(self) -> None:
        while self.failure is None:
            try:
                self.show(await self._take_snapshot(self._order))
            except Exception as failure:
                self.failure = failure
                self.exit()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._refresh_now.wait(), None if self._is_paused else self._every_s)
            self._refresh_now.clear()

    def show(self, snapshot: NodeSnapshot) -> None:
        """Replace the content of the screen."""
        paused = "  paused" if self._is_paused else ""
        lines = list(
            summary(snapshot.node, snapshot.events, snapshot.overload, snapshot.kinds, snapshot.work, snapshot.traffic)
        )
        lines.append(f"processes by {self._order}{paused}")
        self.query_one("#summary", Static).update(Text("\n".join(map(printable, lines))))
        trees = self.query_one("#trees", Tree)
        trees.clear()
        for branch in snapshot.trees:
            _add_branch(trees.root, branch)
        table = self.query_one(DataTable)
        row = table.cursor_row
        table.clear()
        table.add_rows([[*map(_plain, process_cells(process))] for process in snapshot.processes])
        table.move_cursor(row=row)


def _plain(text: str) -> Text:
    """A widget would read a ``str`` as markup."""
    return Text(printable(text), no_wrap=True, end="")


def _add_branch(parent: TreeNode[None], branch: Branch) -> None:
    if not branch.children:
        parent.add_leaf(_plain(branch_title(branch)))
        return
    node = parent.add(_plain(branch_title(branch)), expand=True)
    for child in branch.children:
        _add_branch(node, child)
    if branch.left_out:
        node.add_leaf(f"... and {branch.left_out} more")
