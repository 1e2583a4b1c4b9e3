"""``Handler`` and ``AsyncHandler``: what ``bus.on`` returns. ``Handlers`` are those of one Bus, on its node.

A handler may publish to another one. So at the end of their Bus, they first take only the messages of their own node,
and stop when none of them has anything left to do.

At the shutdown of a node, the handlers that servers have registered for themselves keep working while the functions
finish. They then stop with the functions, because they may need those functions, later servers, or the resources of
``main``. The exception is a server that moves to another node and shares its work with nobody, because its next
instance gets only a limited replay. Its handler only catches up, and continues until the turn of its server: see
runtime/lifecycle/shutdown.py. Such a handler may pass its results on with ``wait=True``, so the other handlers
keep taking those messages of their own node. They take no others, because the cleanup of ``main`` may be closing
the resources that they use.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from functools import partial
from math import inf
from typing import Any

from zmqcluster.bus.awaits import refuse_await, require_await
from zmqcluster.bus.handlers.background_calls import BackgroundCalls
from zmqcluster.bus.portal import Portal
from zmqcluster.bus.reruns import Origin, replace_earlier
from zmqcluster.core import Tallies, current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.otp.server.handler_calls import LATE_SUBSCRIPTIONS
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.support.up_channel import ChannelEvent, report_to_job

log = logging.getLogger("zmqcluster.bus")

STAGES_MAX = 10  # of a chain of handlers that is finished at a close. A longer one is taken for a loop
SPARED_STAGES_MAX = 4
SERVERS_SHARE = 0.25  # of the time of a shutdown, for the consumers of servers if the functions take longer
ENDLESS = "Bus(%r) closes while this program keeps publishing to %s, which gets no further messages"


class Handlers:
    """Its methods are for the node's loop, unless they say otherwise.

    Args:
        flush_outbox: routes what its Bus has published until now.
        published: counts the publications of this node in the scope of its Bus.
    """

    def __init__(self, scope: str, flush_outbox: Callable[[], object], published: Tallies) -> None:
        self._scope = scope
        self._flush_outbox = flush_outbox
        self._published = published
        self._has_drained = False
        self._running: dict[BackgroundCalls, None] = {}

    async def start(self, calls: BackgroundCalls, origin: Origin | None) -> None:
        self._running[calls] = None
        calls.call_when_stopped(self._running.pop)
        try:
            await calls.begin()
            report_to_job(ChannelEvent.READY)
            if self._has_drained and not _lasts_until_its_turn(calls):  # its server has restarted late in a shutdown
                calls.abandon()
            if origin is not None and calls in self._running:
                await replace_earlier(calls, origin)
        except BaseException:
            if not asyncio.get_running_loop().is_closed():
                calls.abandon()
            raise

    def busy_names(self) -> list[str]:
        return [each.name_with_line() for each in self._running if not each.backlog_check()()]

    def _has_caught_up(self) -> bool:
        return all(each.backlog_check()() for each in self._running)

    def running(self) -> list[BackgroundCalls]:
        """In any thread: return all that have not stopped yet."""
        return list(self._running)

    def calling(self) -> list[BackgroundCalls]:
        """In any thread: return the handlers whose function or server is the caller."""
        return [each for each in self.running() if each.needs_caller()]

    async def stop(self, limit_s: float, *, keeps_own: bool = False, spares_servers: bool = False) -> None:
        """Stop the handlers, or with ``keeps_own`` only let them finish before the workers of another node stop.

        In that case they go on handling the messages of their own node, unless their time is over.
        ``spares_servers`` is for the shutdown of the node.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + limit_s

        def is_spared(each: BackgroundCalls) -> bool:
            return spares_servers and _lasts_until_its_turn(each)

        async def refuse_work(handlers: list[BackgroundCalls]) -> None:
            for each in handlers:
                each.on_bus_closing()
            left_s = max(0.0, until_s - loop.time())
            await asyncio.gather(*[each.refuse_other_nodes(left_s) for each in handlers])

        functions = [each for each in self._running if not (spares_servers and each.is_of_server)]
        has_servers = len(functions) < len(self._running)
        await refuse_work(functions)
        if has_servers:
            checks = [each.backlog_check() for each in functions]
            await wait_until(partial(_all_hold, checks), until_s - SERVERS_SHARE * limit_s - loop.time())
            await refuse_work([each for each in self._running if each.is_of_server and not is_spared(each)])
        arrived = await self._finish_chains(until_s, is_spared)
        self._has_drained = spares_servers
        ending = [each for each in self._running if not is_spared(each)]
        if endless := [each.name for each in ending if each in arrived]:
            log.warning(ENDLESS, self._scope, ", ".join(endless))
        if keeps_own and loop.time() < until_s:
            return
        if len(ending) < len(self._running):  # a spared server may still publish to the functions
            current_scheduler().node_local.setdefault(LATE_SUBSCRIPTIONS, []).append(self._end_subscriptions_of)
            lasting = [each for each in ending if each.MAY_OUTLAST and not each.is_stopping]
            for each in lasting:
                each.skip_plain_messages()
            await wait_until(partial(_all_hold, [each.backlog_check() for each in lasting]), until_s - loop.time())
            if loop.time() < until_s:
                ending = [each for each in ending if each not in lasting]
                shutdown_plan().finish_checks.append(self._has_caught_up)
        await asyncio.gather(*[each.start_stopping(max(0.0, until_s - loop.time())) for each in ending])

    def _end_subscriptions_of(self, server: Pid) -> bool:
        """In a server whose method has failed on a late publication: see otp/server/handler_calls.py."""
        scheduler = current_scheduler()
        owned = [each for each in self._running if each.server == server]
        for each in owned:
            if not each.pause():
                each.stop_calling()
                scheduler.loop.call_soon(each.abandon, context=scheduler.context.copy())
        return bool(owned)

    async def _finish_chains(
        self, until_s: float, is_spared: Callable[[BackgroundCalls], bool]
    ) -> set[BackgroundCalls]:
        """Return the handlers that keep getting messages.

        Each round empties one stage of every chain. Work that keeps growing is no chain, but an overload. A spared
        handler also gets the messages of other nodes, so it counts only for a few rounds, while this node publishes.
        """
        loop = asyncio.get_running_loop()
        self._flush_outbox()
        last_count = inf
        arrived: dict[BackgroundCalls, int] = {}
        for stage in range(1, STAGES_MAX + 1):
            published_before = self._published.totals()
            before = {each: each.arrived_count for each in self._running}
            await wait_until(partial(_all_hold, [each.backlog_check() for each in before]), until_s - loop.time())
            self._flush_outbox()
            arrived = {each: each.arrived_count - count for each, count in before.items() if each.arrived_count > count}
            if stage >= min(len(before), SPARED_STAGES_MAX) or self._published.totals() == published_before:
                arrived = {each: count for each, count in arrived.items() if not is_spared(each)}
            if not arrived:
                break
            if stage >= len(before) and sum(arrived.values()) > last_count:
                break
            last_count = sum(arrived.values())
        return set(arrived)

    def cut_off(self) -> None:
        for each in list(self._running):
            each.cut_off()


def _lasts_until_its_turn(calls: BackgroundCalls) -> bool:
    return calls.may_move and not calls.shares_work()


def _all_hold(checks: list[Callable[[], bool]]) -> bool:
    return all(check() for check in checks)


class BaseHandler:
    def __init__(self, portal: Portal, calls: BackgroundCalls) -> None:
        self._portal = portal
        self._calls = calls
        self._instance_number = calls.instance_number

    def _start_stopping(self, may_wait: bool) -> Future[None] | None:
        """Return what the caller has to wait for."""
        if self._instance_number != self._calls.instance_number or self._calls.ends_with_caller():
            return None
        if may_wait:
            return self._portal.clean_up(self._calls.stop)
        self._calls.stop_calling()
        self._portal.clean_up(self._calls.stop)
        return None


class Handler(BaseHandler):
    """A running background handler, as returned by ``Bus.on``, ``Bus.consume`` and ``Bus.watch_programs``."""

    def stop(self) -> None:
        """Stop receiving messages, and wait until the handler has processed those that it has already received.

        A consumer of a queue group hands its unread messages to the other consumers, if there are any. When called from
        the handler itself, ``stop`` returns immediately, and the current call is the last.
        """
        refuse_await("handler.stop()")
        may_wait = not self._calls.needs_caller()
        if may_wait:
            self._portal.check_may_block()
        stopping = self._start_stopping(may_wait)
        if stopping is not None:
            self._portal.result(stopping)


class AsyncHandler(BaseHandler):
    """A running background handler, as returned by ``on``, ``consume`` and ``watch_programs`` of an ``AsyncBus``."""

    @inspect.markcoroutinefunction
    def stop(self) -> Coroutine[Any, Any, None]:
        """Stop receiving messages, and wait until the handler has processed those that it has already received.

        A consumer of a queue group hands its unread messages to the other consumers, if there are any. When awaited in
        the handler itself, ``stop`` returns immediately, and the current call is the last.
        """
        require_await("handler.stop()")
        return self._stop(self._calls.is_caller_target())

    async def _stop(self, is_in_server: bool) -> None:
        stopping = self._start_stopping(not (is_in_server or self._calls.is_calling()))
        if stopping is not None:
            await self._portal.outcome(stopping)
