"""Results of ``zmqcluster.inspect`` for an invented node, to test what shows them."""

from __future__ import annotations

from zmqcluster.ids import Pid
from zmqcluster.tools.monitoring.inspect import NodeInfo, ProcessInfo

NODE = NodeInfo("a@h:1", 1, 4711, 2, (), (), (), 0, {})
PROCESS = ProcessInfo(
    Pid("a@h:1", 1, 5), ("accounts",), "Ledger", "waiting", 12, None, 3_000, (), (), (), False, None, "main:3"
)
