"""LimitServer: the durable worker of one limit. After each page of letters it grants all that may run.

A grant leaves only after its holder is committed, so a stale instance grants nothing.
"""

from __future__ import annotations

from dataclasses import field
from itertools import islice
from typing import Any

from zmqcluster.cluster.limits.audit import audit
from zmqcluster.cluster.limits.backlog import Backlog, request_of
from zmqcluster.cluster.limits.courier import Courier, Report
from zmqcluster.cluster.limits.holders import Holder, Holders
from zmqcluster.cluster.limits.protocol.rate_window import RateWindow
from zmqcluster.cluster.limits.settings import HOLDERS_MAX, checked_settings
from zmqcluster.cluster.limits.status import SHOWN_HOLDERS_MAX, LimitHolder, LimitStatus
from zmqcluster.core import UndroppableMessage, current_scheduler
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Pid, Ref
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.alarms import Alarm, cancel_alarm, get_alarm, set_alarm
from zmqcluster.otp.durable.jobs.permits.terms import KIND_PREFIX, Pace, Request
from zmqcluster.otp.durable.letters.inbox import Inbox
from zmqcluster.otp.durable.own_state import own_state
from zmqcluster.otp.durable.rows.table import Table
from zmqcluster.otp.gen_server import GenServer, call, cast
from zmqcluster.runtime.process import cancel_timer, send_after, spawn, spawn_link

__all__ = ["DECLARED", "LimitServer"]

DECLARED: NodeKey[dict[str, dict[str, Any]]] = NodeKey("limits.declared")  # the settings in this node's code, by name
AUDIT, AUDIT_S = "zc.audit", 10.0  # the alarm also starts a limit that has work
GRANTS_AT_ONCE = 256
PAGE_S = 0.05  # grants wait this long for the last letter of a page, which may be skipped


class GrantsDue(UndroppableMessage):
    """Another grant may be possible."""


class LimitServer(GenServer, durable="zmqcluster.limit"):
    """Each limit has a subclass, because a class has one name in the store."""

    declared: dict[str, Any] = field(default_factory=dict)
    overrides: dict[str, Any] = field(default_factory=dict)
    holders_count: int = 0
    backlog_count: int = 0
    grants_count: int = 0
    oldest_ms: int | None = None
    cursors: dict[str, str] = field(default_factory=dict)  # see backlog.py, also for its Tables
    spent: list[list[float]] = field(default_factory=list)  # see protocol/rate_window.py
    paced: list[float] = field(default_factory=lambda: [0.0])
    holders: Table[str, Any]
    waiting: Table[str, Any]
    ready: Table[str, Any]
    arrivals: Table[str, Any]

    max_delivery_attempts = 1_000_000  # a letter that was parked would strand its job

    async def init(self) -> None:
        self._state = own_state("Limit")
        self._name = self._state.store_key.kind.removeprefix(KIND_PREFIX)
        self._backlog = Backlog(self.waiting, self.ready, self.arrivals, self.cursors)
        self._holders = Holders(self.holders)
        self._timer: Ref | None = send_after(0, self._state.pid, GrantsDue())
        self._auditor: Pid | None = None
        self._has_alarm = get_alarm(AUDIT) is not None
        await self._holders.load()
        self._apply(self.declared, self.overrides)
        self._is_new, self._awaits_page = True, False

    # --- letters of jobs

    @cast
    async def ask(self, fields: Any) -> None:
        request = request_of(fields)
        if (holder := self._holders.by_ticket.get(request.ticket)) is None:
            self._backlog.add(request)
            self.backlog_count += 1
        elif request.number > holder.request.number:
            self._renew(holder, request)
        await self._grant_after_page()

    @cast
    async def ask_again(self, fields: Any) -> None:
        if (request := request_of(fields)).ticket not in self._holders.by_ticket:
            await self._withdraw(request)
        await LimitServer.ask.function(self, fields)

    @cast
    async def release(self, fields: Any) -> None:
        request = request_of(fields)
        if (holder := self._holders.by_ticket.get(request.ticket)) is None:
            await self._withdraw(request)
        else:
            self._spend(holder)
            self._free(holder)
        await self._grant_after_page()

    # --- calls

    @call(raises=ConfigError)
    async def override(self, settings: dict[str, Any], resets: list[str]) -> None:
        kept = {name: value for name, value in self.overrides.items() if name not in resets}
        self._apply(self.declared, kept | checked_settings(settings))
        await self._grant_all()

    @call
    async def report(self) -> LimitStatus:
        await self._grant_all()
        now_ms = self._now_ms()
        shown = tuple(
            LimitHolder(each.kind, each.key, each.job_id, each.step, each.group, max(0, now_ms - since_ms) / 1000)
            for each, since_ms, _ in islice(self._holders.by_ticket.values(), SHOWN_HOLDERS_MAX)
        )
        wait_s = 0.0 if self.oldest_ms is None else max(0, now_ms - self.oldest_ms) / 1000
        settings = dict(self._settings), dict(self.declared), dict(self.overrides)
        return LimitStatus(self._name, self.holders_count, self.backlog_count, wait_s, *settings, shown)

    async def handle_info(self, message: Any) -> None:
        if isinstance(message, Report):
            self._on_report(message)
        elif isinstance(message, Alarm):
            self._audit()
        await self._grant_all()

    # --- granting

    async def _grant_after_page(self) -> None:
        """Letters of one millisecond are in no order, so the first must not take a free slot."""
        if (inbox := self._state.find(Inbox)) is None or not inbox.is_mid_page:
            await self._grant_all()
        elif not self._awaits_page:
            self._awaits_page = inbox.is_bulk = True
            self._set_timer(PAGE_S)
            self._set_alarm(True)

    async def _grant_all(self) -> None:
        if self._is_new:
            self._take_over()
        self._awaits_page = False
        delay_ms = await self._grant_some()
        self._set_timer(None if delay_ms is None else delay_ms / 1000)
        self.holders_count, self.oldest_ms = len(self._holders.by_ticket), await self._backlog.oldest_ms()
        if self.oldest_ms is None:
            self.backlog_count = 0
        self._set_alarm(bool(self.holders_count) or self.oldest_ms is not None)

    def _set_timer(self, delay_s: float | None) -> None:
        if self._timer is not None:
            cancel_timer(self._timer)
        self._timer = None if delay_s is None else send_after(delay_s, self._state.pid, GrantsDue())

    def _set_alarm(self, has_work: bool) -> None:
        if has_work and not self._has_alarm:
            set_alarm(AUDIT, every_s=AUDIT_S)
        elif self._has_alarm and not has_work:
            cancel_alarm(AUDIT)
        self._has_alarm = has_work

    async def _grant_some(self) -> float | None:
        """Return the time in ms after which more can be granted, if that needs no message."""
        for _ in range(GRANTS_AT_ONCE):
            if (request := await self._next_request()) is None:
                return None
            now_ms = self._now_ms()
            if self._window is not None:
                due_ms = self._window.due_ms(request.cost, self._holders.unspent_cost, now_ms)
                if due_ms is None or due_ms > now_ms:
                    return None if due_ms is None else max(1, due_ms - now_ms)
                self._window.on_granted(request.cost, now_ms)
            if (holder := self._holders.by_ticket.get(request.ticket)) is None:
                await self._backlog.take(request)
                self.backlog_count -= 1
            self._holders.put(Holder(request, now_ms if holder is None else holder.since_ms, "unspent"))
            self.grants_count += 1
            self._deliver_after_commit(request, is_new=True)
        return 0

    async def _next_request(self) -> Request | None:
        running, holders = self._settings["running"], self._holders
        if holders.renewing and running != 0:
            return next(iter(holders.renewing.values()))
        if len(holders.by_ticket) >= (HOLDERS_MAX if running is None else running):
            return None
        return await self._backlog.peek(self._is_full)

    def _is_full(self, group: str) -> bool:
        return self._holders.groups[group] >= (self._settings["running_per_group"] or HOLDERS_MAX + 1)

    def _deliver_after_commit(self, request: Request, *, is_new: bool) -> None:
        window, state = self._window, self._state
        pace = Pace() if window is None else Pace(window.interval_ms(request.cost), window.burst_ms)
        courier = Courier(state, request, pace, is_new=is_new)
        state.pending_rows().writes().callbacks.append(lambda: spawn(courier.deliver, self._is_unspent))

    def _is_unspent(self, request: Request) -> bool:
        holder = self._holders.by_ticket.get(request.ticket)
        return self._state.is_awake and holder is not None and (holder.request, holder.status) == (request, "unspent")

    # --- holders

    def _on_report(self, report: Report) -> None:
        holder = self._holders.by_ticket.get(report.request.ticket)
        if holder is None or holder.request != report.request:
            return
        if report.finding == "waits":
            self._renew(holder, holder.request._replace(number=holder.request.number + 1))
            return
        if report.finding not in ("unused", "returned"):
            self._spend(holder)
        elif self._window is not None:
            self._window.on_unused(holder.request.cost)
        if report.finding in ("spent", "returned"):
            self._holders.put(holder._replace(status="spent"))
        else:
            self._free(holder)

    def _spend(self, holder: Holder) -> None:
        if self._window is not None and holder.status == "unspent":
            self._window.on_spent(holder.request.cost, self._now_ms())

    def _renew(self, holder: Holder, request: Request) -> None:
        self._spend(holder)
        self._holders.put(Holder(request, holder.since_ms, "renewing"))

    def _free(self, holder: Holder) -> None:
        if self._is_full(holder.request.group):
            self._backlog.reopen(holder.request.group)
        self._holders.remove(holder.request.ticket)

    async def _withdraw(self, request: Request) -> None:
        if await self._backlog.contains(request):
            await self._backlog.remove(request)
            self.backlog_count -= 1

    def _audit(self) -> None:
        if self._auditor is None or not current_scheduler().is_alive(self._auditor):
            spent = [each.request for each in self._holders.by_ticket.values() if each.status == "spent"]
            self._auditor = spawn_link(audit, self._state, spent)

    # --- settings

    def _take_over(self) -> None:
        """This is not a part of ``init``, which may not reset what was saved."""
        self._is_new = False
        self._apply(dict(current_scheduler().node_local[DECLARED][self._name]), self.overrides)
        for holder in self._holders.by_ticket.values():
            if holder.status == "unspent":
                self._deliver_after_commit(holder.request, is_new=False)

    def _apply(self, declared: dict[str, Any], overrides: dict[str, Any]) -> None:
        before, settings = self.declared | self.overrides, declared | overrides
        if before.get("running_per_group") not in (None, settings.get("running_per_group")):
            for group in self._holders.groups:
                self._backlog.reopen(group)
        if before.get("rate") != (rate := settings.get("rate")):
            self.paced[0] = 0.0
        self.declared, self.overrides, self._settings = declared, overrides, settings
        self._window = None if rate is None else RateWindow(rate, self.spent, self.paced)

    def _now_ms(self) -> int:
        return self._state.writer.clock.unix_ms()
