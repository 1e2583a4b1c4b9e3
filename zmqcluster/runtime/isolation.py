"""Isolation: a node that looks for peers and has never been connected to one.

Such a node is ready, because it may be the first. But with a misconfigured topology every node is alone, and each runs
all workers (split brain). The node therefore logs one warning, and exports ``duration_s`` as a metric. A node that has
lost its peers does not count as isolated, because NodeDown reports that.
"""

import asyncio
import logging
from collections.abc import Callable

from zmqcluster.support.node_log import log_fields

WARNING_S = 30.0  # name servers of Kubernetes may cache an answer for this long

log = logging.getLogger("zmqcluster.node")


class Isolation:
    """Measures how long a node has looked for its first peer.

    Args:
        node: the name of the node.
        reasons: returns why nodes are missing, as text.
        has_company: returns whether other programs run, which this node has had no need to connect to.
    """

    def __init__(self, node: str, reasons: Callable[[], list[str]], has_company: Callable[[], bool] = bool) -> None:
        self._node, self._reasons = node, reasons
        self._has_company = has_company
        self._has_had_peer = False
        self._search: tuple[Callable[[], float], float, asyncio.TimerHandle] | None = None  # clock, start, warning

    @property
    def duration_s(self) -> float:
        """Seconds since the search began; 0 without a search, and from the first peer on. Any thread may read it."""
        if (search := self._search) is None:
            return 0.0
        clock, began_s, _ = search
        return clock() - began_s

    def set_searching(self, is_searching: bool) -> None:
        """Note whether the node has a topology that expects peers."""
        if is_searching and self._search is None and not self._has_had_peer:
            loop = asyncio.get_running_loop()
            self._search = loop.time, loop.time(), loop.call_later(WARNING_S, self._warn)
        elif not is_searching and self._search is not None:
            self._search[-1].cancel()
            self._search = None

    def on_peer(self, event: object) -> None:
        """End the isolation permanently: a visible node is or was connected."""
        self._has_had_peer = True
        self.set_searching(False)

    def expect_no_peer(self) -> None:
        """End the isolation permanently, because running alone is usual for this program."""
        self.on_peer(None)

    def _warn(self) -> None:
        if self._has_company():
            self.expect_no_peer()
            return
        reasons = self._reasons()
        text = "%s has not found a peer in the %.0f s since it began to look, and runs alone%s"
        fields = log_fields("node.alone", node=self._node, reasons=reasons)
        log.warning(text, self._node, WARNING_S, "".join(f"; {reason}" for reason in reasons), extra=fields)
