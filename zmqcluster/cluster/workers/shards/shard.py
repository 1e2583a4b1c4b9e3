"""Shard: the child of the cluster supervisor that stands for a group of workers. No message to them passes it."""

from __future__ import annotations

from functools import partial
from typing import Any, Protocol, cast

from zmqcluster.cluster.workers.shards.local_shards import LocalShards
from zmqcluster.cluster.workers.via import DIRECTORIES
from zmqcluster.core import Exit, NoReply, Stop, at_end, caller, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import Refusal, UsageError
from zmqcluster.exits import NameConflict, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.server_state import DUPLICATE
from zmqcluster.otp.gen_server import GenServer, call
from zmqcluster.runtime.process import trap_exits

__all__ = ["Shard"]


class Host(Protocol):
    """The part of ``Directory`` that a shard needs."""

    def open_shard(self, number: int, count: int, shard: Pid) -> LocalShards: ...

    def on_message(self, key: str) -> Pid | None: ...


class Shard(GenServer):
    """The parent of its workers, though not linked to them: a crash of one is handled in local_shards.py."""

    def init(self, kind: str, number: int, count: int) -> None:
        scheduler = current_scheduler()
        directory = scheduler.node_local.get(DIRECTORIES[kind])
        if directory is None:
            raise UsageError(f"the Workers of {kind!r} do not run on {scheduler.node}")
        trap_exits(True)
        self._host, self._number = cast(Host, directory), number
        self._local = self._host.open_shard(number, count, current_pid())
        at_end(current_pid(), Shard, partial(self._local.kill, number))

    @call
    def start_worker(self, key: str) -> tuple[Pid | None, bool] | NoReply:
        """Return the process of a worker, and whether it is still starting; None: try again."""
        if type(key) is not str or not key:
            raise Refusal(UsageError(f"a worker is named by a non-empty string, not {key!r:.100}"))
        pid = self._host.on_message(key)
        if pid is None and (refusal := self._local.refusal()) is not None:
            caller().fail(refusal)  # a Refusal would turn it into a timeout
            return NoReply()
        return pid, pid in self._local.starts

    def unlisted_count(self) -> int:
        """Return the number of its workers, which a supervision tree shows in place of them."""
        return len(self._local.tables[self._number] or ())

    def child_id_of(self, pid: Pid) -> str | None:
        """Return the key of a worker, for its crash report."""
        state = getattr(current_scheduler().server_of(pid), "_saved", None)
        return None if state is None else str(state.key)

    def handle_info(self, message: Any) -> Any:
        if isinstance(message, Exit):
            return Stop(message.reason)
        return super().handle_info(message)

    async def terminate(self, reason: Any) -> None:
        if not isinstance(reason, Shutdown):
            reason = DUPLICATE if isinstance(reason, NameConflict) else Shutdown("its shard has stopped")
        await self._local.close(self._number, current_pid(), reason)
