"""AlarmClock: starts the workers whose alarm rings while they sleep."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from zmqcluster import _core
from zmqcluster._core import LocalMessage
from zmqcluster.otp.durable.keeper import current_keeper
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import send_after

if TYPE_CHECKING:
    from zmqcluster.cluster.workers import Workers

__all__ = ["AlarmClock"]

log = logging.getLogger("zmqcluster.cluster")

ALARM_CHECK_S = 5.0  # so late may an alarm ring
WOKEN_MAX = 1_000  # workers with an alarm that are started at a time


class AlarmsDue(LocalMessage):
    """It is time to look for alarms."""


class AlarmClock(GenServer):
    """Starts the workers whose alarm rings while they sleep. Each node has one, because any of them may be lost."""

    def init(self, workers: Workers[Any]) -> None:
        self._workers = workers
        self._is_store_lost = False
        self._failed_count = 0
        if node().store is not None:
            current_keeper()  # which compares the stores of the nodes, before any worker saves something
        send_after(ALARM_CHECK_S, _core.self(), AlarmsDue())

    async def handle_info(self, message: Any) -> None:
        if not isinstance(message, AlarmsDue):
            super().handle_info(message)
            return
        try:
            failed = await self._wake_all()
            self._is_store_lost = False
        except Exception as problem:
            if not self._is_store_lost:
                log.warning("%r: alarms may ring late: %s", self._workers, problem)
            self._is_store_lost = True
        else:
            if len(failed) > self._failed_count:  # else these are tried again
                text = "%r: alarms ring late, because %d workers do not start; %s: %s"
                log.warning(text, self._workers, len(failed), failed[0].__notes__[0], failed[0])
            self._failed_count = len(failed)
        send_after(ALARM_CHECK_S, _core.self(), AlarmsDue())

    async def _wake_all(self) -> list[Exception]:
        """Start the workers that sleep and have an alarm. Return the errors of those that do not start."""
        keeper, names = current_keeper(), self._workers.names
        failed: list[Exception] = []
        asleep: list[str] = []
        async for key in keeper.store.due(names.scope, keeper.unix_ms()):
            if names.whereis(key) is None:
                asleep.append(key)
            if len(asleep) == WOKEN_MAX:
                failed += await self._start(asleep)
                asleep.clear()
        return [*failed, *await self._start(asleep)]

    async def _start(self, keys: list[str]) -> Sequence[Exception]:
        """Start workers, each node in another order: so it finds that others have started most of the last ones."""
        members = self._workers.supervisor.members()
        first = len(keys) * members.index(_core.current_scheduler().node) // len(members)
        try:
            await self._workers.start_many(keys[first:] + keys[:first])
        except ExceptionGroup as group:
            return group.exceptions
        return []
