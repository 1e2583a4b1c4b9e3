"""LimitServer: the durable worker of one limit, and its holders.

Jobs send their requests and releases as letters. A request waits in the *backlog* until it is its turn, a slot is free,
and the rate allows it. It then becomes a *holder*, and a *courier* process delivers its *grant*, which allows one try.
Couriers and the audit send a ``PermitReport`` when they find that a holder's permit has reached another phase.

Rules:
- After each page of letters, and after each other message, the server grants all that may run.
- A grant leaves only after its holder is committed, so a stale instance grants nothing.
- A holder whose try was lost keeps its slot. It is *renewing*, and gets the next grant before the backlog does.
- In an ordered limit, a holder that loses its slot leaves a *reservation*, unless its job has said that it is done.
"""

from collections import Counter
from dataclasses import field
from itertools import islice
from typing import Any, NamedTuple

from zmqcluster.core import UndroppableMessage, call, cast, current_scheduler
from zmqcluster.durable.alarms import cancel_alarm, get_alarm, set_alarm
from zmqcluster.durable.limits.backlog import PermitBacklog, Reservation, Reservations
from zmqcluster.durable.limits.delivery import Courier, Lookahead, PermitReport
from zmqcluster.durable.limits.protocol import (
    RESERVE,
    TRANSITIONS,
    GrantPace,
    LimitSide,
    PermitRequest,
    Phase,
    RateWindow,
    request_of,
)
from zmqcluster.durable.limits.recovery import ReservationReport, audit
from zmqcluster.durable.limits.settings import (
    DECLARED,
    HOLDERS_MAX,
    KIND_PREFIX,
    ORDERED,
    SHOWN_HOLDERS_MAX,
    LimitHolder,
    LimitStatus,
    checked_settings,
)
from zmqcluster.durable.mail.inbox import Inbox
from zmqcluster.durable.rows.table import Table
from zmqcluster.durable.state.saved_state import own_state
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Pid, Ref
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.server.callback_arguments import Alarm
from zmqcluster.runtime.process import cancel_timer, send_after, spawn, spawn_link

AUDIT = "zc.audit"  # the alarm of the audit. It also starts a limit that has work
AUDIT_S = 10.0
GRANTS_AT_ONCE = 256  # in one commit
PAGE_S = 0.05  # grants wait this long for the last letter of a page, which may be skipped


class Holder(NamedTuple):
    """A permit that has had a slot since the Unix time ``since_ms``. ``status`` is one of ``LimitSide``."""

    request: PermitRequest
    since_ms: int
    status: str


class PermitHolders:
    """The holders of a limit: rows by ticket, all of which are also in memory.

    Attributes:
        by_ticket: all holders, the oldest first.
        renewing: the requests of those that wait for another grant, by ticket, the oldest first.
        groups: how many holders each group has.
        unspent_cost: the sum of the costs of the grants that are not known to be spent.
    """

    def __init__(self, table: Table[str, Any]) -> None:
        self._table = table
        self.by_ticket: dict[str, Holder] = {}
        self.renewing: dict[str, PermitRequest] = {}
        self.groups: Counter[str] = Counter()
        self.unspent_cost = 0.0
        self._unspent_count = 0

    async def load(self) -> None:
        holders = [Holder(request_of(row[0]), row[1], row[2]) async for row in self._table.values()]
        for holder in sorted(holders, key=lambda each: each.since_ms):
            self._add(holder)

    def put(self, holder: Holder) -> None:
        """Add a holder, or replace the one with its ticket."""
        ticket = holder.request.ticket
        if ticket in self.by_ticket:
            self._count(self.by_ticket[ticket], -1)
        self._add(holder)
        self._table[ticket] = (tuple(holder.request), holder.since_ms, holder.status)

    def remove(self, ticket: str) -> None:
        self._count(self.by_ticket.pop(ticket), -1)
        del self._table[ticket]

    def _add(self, holder: Holder) -> None:
        self.by_ticket[holder.request.ticket] = holder
        self._count(holder, 1)

    def _count(self, holder: Holder, sign: int) -> None:
        """Add a holder to the attributes that summarize them all, or subtract it with a ``sign`` of -1."""
        request = holder.request
        self.groups[request.group] += sign
        if not self.groups[request.group]:
            del self.groups[request.group]
        if holder.status == LimitSide.OFFERED:
            self._unspent_count += sign
            self.unspent_cost += sign * request.cost
            if not self._unspent_count:
                self.unspent_cost = 0.0  # so that rounding errors do not add up
        elif holder.status == LimitSide.RENEWING and sign > 0:
            self.renewing[request.ticket] = request
        else:
            self.renewing.pop(request.ticket, None)


class GrantsDue(UndroppableMessage):
    """The server's timer: another grant may be possible."""


class LimitServer(GenServer, durable="zmqcluster.limit"):
    """The worker of a limit. Each limit has a subclass, because a class has one name in the store."""

    declared: dict[str, Any] = field(default_factory=dict)
    overrides: dict[str, Any] = field(default_factory=dict)
    # These four are saved so that tools can read them without a node.
    holders_count: int = 0
    backlog_count: int = 0
    grants_count: int = 0
    oldest_ms: int | None = None
    cursors: dict[str, str] = field(default_factory=dict)  # of the PermitBacklog
    spent: list[list[float]] = field(default_factory=list)  # of the RateWindow
    paced: list[float] = field(default_factory=lambda: [0.0])  # of the RateWindow
    holders: Table[str, Any]
    # The tables of the PermitBacklog. The first also has the Reservations.
    waiting: Table[str, Any]
    ready: Table[str, Any]
    arrivals: Table[str, Any]

    max_delivery_attempts = 1_000_000  # a letter that was parked would strand its job

    async def init(self) -> None:
        self._state = own_state("Limit")
        self._name = self._state.store_key.kind.removeprefix(KIND_PREFIX)
        self._backlog = PermitBacklog(self.waiting, self.ready, self.arrivals, self.cursors)
        self._lookahead = Lookahead(self._backlog.upcoming)
        self._holders = PermitHolders(self.holders)
        self._reservations = Reservations(self.waiting)
        self._timer: Ref | None = send_after(0, self._state.pid, GrantsDue())
        self._auditor: Pid | None = None
        self._has_alarm = get_alarm(AUDIT) is not None
        await self._holders.load()
        await self._reservations.load()
        self._apply_settings(self.declared, self.overrides)
        self._is_new = True  # until ``_take_over``
        self._awaits_page = False

    # --- letters of jobs. ``fields`` are those of a PermitRequest

    @cast
    async def ask(self, fields: Any) -> None:
        """Add a request to the backlog, or renew the grant of a holder that asks with a higher number."""
        request = request_of(fields)
        holder = self._holders.by_ticket.get(request.ticket)
        if holder is None:
            self._backlog.add(request)
            self.backlog_count += 1
            self._on_queued(request)
        elif request.number > holder.request.number:
            self._advance(holder, Phase.RENEWING, request)
        await self._grant_after_page()

    @cast
    async def ask_again(self, fields: Any) -> None:
        """As ``ask``, for a request that the backlog may already have."""
        request = request_of(fields)
        if request.ticket not in self._holders.by_ticket:
            await self._withdraw(request)
        await LimitServer.ask.function(self, fields)

    @cast
    async def release(self, fields: Any) -> None:
        """Free the slot of a holder, or take a request out of the backlog. With RESERVE, the job keeps its turn."""
        request = request_of(fields)
        keeps_turn = self._is_ordered and RESERVE in fields[len(request) :]
        holder = self._holders.by_ticket.get(request.ticket)
        if holder is None:
            await self._withdraw(request)
        else:
            self._advance(holder, Phase.RELEASED, holder.request)
        if not keeps_turn:
            self._end_reservation(request)
        elif holder is not None:
            self._reserve(holder.request)
        await self._grant_after_page()

    # --- calls and other messages

    @call(raises=ConfigError)
    async def override(self, settings: dict[str, Any], resets: list[str]) -> None:
        """Drop the overrides that ``resets`` names, and add ``settings`` to the others."""
        kept = {name: value for name, value in self.overrides.items() if name not in resets}
        self._apply_settings(self.declared, kept | checked_settings(settings))
        await self._grant_all()

    @call
    async def report(self) -> LimitStatus:
        """Return the limit's status."""
        await self._grant_all()
        now_ms = self._now_ms()
        shown = tuple(
            LimitHolder(each.kind, each.key, each.job_id, each.step, each.group, max(0, now_ms - since_ms) / 1000)
            for each, since_ms, _ in islice(self._holders.by_ticket.values(), SHOWN_HOLDERS_MAX)
        )
        return LimitStatus(
            name=self._name,
            holders=self.holders_count,
            backlog=self.backlog_count,
            oldest_wait_s=0.0 if self.oldest_ms is None else max(0, now_ms - self.oldest_ms) / 1000,
            settings=dict(self._settings),
            declared=dict(self.declared),
            overrides=dict(self.overrides),
            oldest_holders=shown,
        )

    async def handle_info(self, message: Any) -> None:
        if isinstance(message, PermitReport):
            self._on_report(message)
        elif isinstance(message, ReservationReport):
            await self._on_reservation_report(message)
        elif isinstance(message, Alarm):
            self._begin_audit()
        await self._grant_all()

    # --- granting

    async def _grant_after_page(self) -> None:
        """Grant once the whole page of letters is handled.

        Letters of one millisecond are in no order, so the first of them must not take a free slot from a later one.
        """
        inbox = self._state.find(Inbox)
        if inbox is None or not inbox.is_mid_page:
            await self._grant_all()
        elif not self._awaits_page:
            self._awaits_page = True
            inbox.read_in_bulk()
            self._set_timer(PAGE_S)
            self._set_alarm(has_work=True)

    async def _grant_all(self) -> None:
        """Grant all that may run now, and bring the timer, the saved counters and the alarm up to date."""
        if self._is_new:
            self._take_over()
        self._awaits_page = False
        delay_ms = await self._grant_some()
        self._set_timer(None if delay_ms is None else delay_ms / 1000)
        self.holders_count = len(self._holders.by_ticket)
        self.oldest_ms = await self._backlog.oldest_ms()
        if self.oldest_ms is None:
            self.backlog_count = 0
        self._set_alarm(has_work=bool(self.holders_count or self._reservations) or self.oldest_ms is not None)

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
        """Make up to GRANTS_AT_ONCE grants. Return the ms until the next one, or None if that needs a message first."""
        for _ in range(GRANTS_AT_ONCE):
            request = await self._next_request()
            if request is None:
                return None
            now_ms = self._now_ms()
            if self._window is not None:
                due_ms = self._window.due_ms(request.cost, self._holders.unspent_cost, now_ms)
                if due_ms is None:
                    return None
                if due_ms > now_ms:
                    return max(1, due_ms - now_ms)
                self._window.on_granted(request.cost, now_ms)
            renewing = self._holders.by_ticket.get(request.ticket)
            if renewing is None:
                await self._backlog.take(request)
                self.backlog_count -= 1
                self._lookahead.on_granted()
                self._end_reservation(request)
            since_ms = now_ms if renewing is None else renewing.since_ms
            self._holders.put(Holder(request, since_ms, LimitSide.OFFERED))
            self.grants_count += 1
            self._deliver_after_commit(request, is_new=True)
        return 0

    async def _next_request(self) -> PermitRequest | None:
        """Return the request that gets the next grant, if there is a slot for it."""
        running = self._settings["running"]
        holders = self._holders
        if holders.renewing and running != 0:
            return next(iter(holders.renewing.values()))
        slots_count = HOLDERS_MAX if running is None else running
        if len(holders.by_ticket) >= slots_count:
            return None
        if len(holders.by_ticket) + len(self._reservations) >= HOLDERS_MAX and self._is_ordered:
            return self._reservations.any_queued()  # any other grant could add one more reservation
        return await self._backlog.peek(self._choose)

    def _choose(self, head: PermitRequest) -> PermitRequest | None:
        """Return the request of a group that may run: one with a reservation, or else the first, if there is room."""
        returning = self._reservations.queued_in(head.group)
        if returning is not None:
            slots_count = self._settings["running_per_group"]
            has_room = slots_count is None or self._holders.groups[head.group] < slots_count
            return returning if has_room else None
        return None if self._is_full(head.group) else head

    def _is_full(self, group: str) -> bool:
        slots_count = self._settings["running_per_group"]
        reserved_count = self._reservations.groups[group] if self._is_ordered else 0
        return slots_count is not None and self._holders.groups[group] + reserved_count >= slots_count

    def _deliver_after_commit(self, request: PermitRequest, *, is_new: bool) -> None:
        window = self._window
        pace = GrantPace() if window is None else GrantPace(window.interval_ms(request.cost), window.burst_ms)
        courier = Courier(self._state, request, pace, is_new=is_new)
        callbacks = self._state.pending_rows().writes().callbacks
        callbacks.append(lambda: spawn(courier.deliver, self._is_unspent, self._look_ahead))

    def _look_ahead(self) -> None:
        """Start the next workers if all slots are taken. A grant has just arrived, so their reads do not delay it."""
        holders_count = len(self._holders.by_ticket)
        if holders_count and holders_count == self._settings["running"] and self._state.is_awake:
            self._lookahead.start_workers(holders_count)

    def _is_unspent(self, request: PermitRequest) -> bool:
        """Return whether this instance still waits to learn what has become of the request's grant."""
        holder = self._holders.by_ticket.get(request.ticket)
        if holder is None or not self._state.is_awake:
            return False
        return holder.request == request and holder.status == LimitSide.OFFERED

    # --- changes of a holder

    def _on_report(self, report: PermitReport) -> None:
        request = report.request
        holder = self._holders.by_ticket.get(request.ticket)
        if holder is None or holder.request != request:
            return  # the report is about an earlier grant
        if report.phase is Phase.RENEWING:
            request = request._replace(number=request.number + 1)
        self._advance(holder, report.phase, request)
        # A report may overtake the letter with which the job keeps its turn. That letter or the audit decides.
        has_lost_slot = TRANSITIONS[report.phase].status is None
        is_unreadable = report.phase is Phase.UNREADABLE and len(self._reservations) < HOLDERS_MAX
        if has_lost_slot and (self._is_ordered or is_unreadable):
            self._reserve(request)
            if report.phase is not Phase.UNREADABLE:
                # Else each request of a forgotten worker would stop its group until the next audit.
                spawn_link(audit, self._state, [], [request], self._is_ordered)

    def _advance(self, holder: Holder, phase: Phase, request: PermitRequest) -> None:
        """Apply the transition for a permit that has reached ``phase``. The holder has ``request`` from now on."""
        transition = TRANSITIONS[phase]
        if self._window is not None:
            if not transition.may_have_run:
                self._window.on_unused(holder.request.cost)
            elif holder.status == LimitSide.OFFERED:  # otherwise the window has the grant already
                self._window.on_spent(holder.request.cost, self._now_ms())
        if transition.status is None:
            self._free(holder)
        else:
            self._holders.put(Holder(request, holder.since_ms, transition.status))

    def _free(self, holder: Holder) -> None:
        if self._is_full(holder.request.group):
            self._backlog.reopen(holder.request.group)
        self._holders.remove(holder.request.ticket)
        self._lookahead.on_freed((self._now_ms() - holder.since_ms) / 1000)

    async def _withdraw(self, request: PermitRequest) -> None:
        if await self._backlog.contains(request):
            await self._backlog.remove(request)
            self.backlog_count -= 1
        reservation = self._reservations.find(request)
        if reservation is not None and reservation.queued is not None and reservation.queued.ticket == request.ticket:
            self._reservations.put(reservation._replace(queued=None))

    def _begin_audit(self) -> None:
        """Audit the reservations, and the holders that no courier watches, unless the previous audit still runs."""
        if self._auditor is None or not current_scheduler().is_alive(self._auditor):
            spent = [each.request for each in self._holders.by_ticket.values() if each.status == LimitSide.SPENT]
            reserved = [each.request for each in self._reservations if each.queued is None]
            self._auditor = spawn_link(audit, self._state, spent, reserved, self._is_ordered)

    # --- reservations

    def _reserve(self, request: PermitRequest) -> None:
        self._reservations.put(Reservation(request, self._now_ms()))

    def _end_reservation(self, request: PermitRequest) -> None:
        reservation = self._reservations.discard(request)
        if reservation is not None:
            self._backlog.reopen(reservation.request.group)

    def _on_queued(self, request: PermitRequest) -> None:
        """Let a request in the backlog pass its group, if its step has a reservation there."""
        reservation = self._reservations.find(request)
        if reservation is None:
            return
        if self._is_ordered and reservation.request.group == request.group:
            self._reservations.put(reservation._replace(queued=request))
            self._backlog.reopen(request.group)
        else:
            self._end_reservation(request)

    async def _on_reservation_report(self, report: ReservationReport) -> None:
        reservation = self._reservations.find(report.request)
        if reservation is None or reservation.request != report.request or reservation.queued is not None:
            return  # a letter has come since the audit began
        asked = report.asked
        if asked is None or asked.ticket in self._holders.by_ticket:
            self._end_reservation(report.request)
        elif await self._backlog.contains(asked):
            self._on_queued(asked)
        elif asked.ticket == report.request.ticket:  # its state was repaired. Any other request is still in the mail
            await LimitServer.ask.function(self, asked)

    # --- settings

    def _take_over(self) -> None:
        """Adopt the settings in this node's code, and deliver again the grants that an earlier instance left unspent.

        The first handler does this, because ``init`` may not reset what was saved.
        """
        self._is_new = False
        declared = current_scheduler().node_local[DECLARED][self._name]
        # Release 0.3 declares no order, and leaves reservations as they are. They may be outdated after it has run.
        if (ORDERED in declared) != self._is_ordered:
            for reservation in list(self._reservations):
                self._end_reservation(reservation.request)
        self._apply_settings(dict(declared), self.overrides)
        for holder in self._holders.by_ticket.values():
            if holder.status == LimitSide.OFFERED:
                self._deliver_after_commit(holder.request, is_new=False)

    def _apply_settings(self, declared: dict[str, Any], overrides: dict[str, Any]) -> None:
        before = self.declared | self.overrides
        settings = declared | overrides
        group_slots_before = before.get("running_per_group")
        if group_slots_before is not None and group_slots_before != settings.get("running_per_group"):
            for group in (*self._holders.groups, *self._reservations.groups):  # any of them may have been full
                self._backlog.reopen(group)
        rate = settings.get("rate")
        if rate != before.get("rate"):
            self.paced[0] = 0.0
        self.declared = declared
        self.overrides = overrides
        self._settings = settings
        self._is_ordered = ORDERED in declared
        self._window = None if rate is None else RateWindow(rate, self.spent, self.paced)

    def _now_ms(self) -> int:
        return self._state.writer.clock.unix_ms()
