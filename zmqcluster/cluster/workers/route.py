"""Route to one worker: the messages of this node that wait for it, and the casts that it has not confirmed yet.

    cast ──> the worker is known to run ──> sent, with a receipt ──> confirmed: its change is committed
        └──> waits <──────────────────────────────┴──> it did not run: the worker has ended, or was stale
               └──> start the worker ──> send what waits, in the order of the first tries, paced

Invariant: nothing is sent to an instance while another one has an unconfirmed cast, or while an earlier message waits.
Casts therefore keep their order through crashes, sleep and moves, and a call does not overtake them. A cast that may
have run is never retried: it is counted and logged.

With shards, a message to the address of a worker may start a new instance, so it is sent only while no cast is
unconfirmed, and nothing follows a cast that was sent so. If several casts wait, the route asks for the pid.
"""

from __future__ import annotations

import asyncio
import contextvars
import copy
from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import Any, NamedTuple

from zmqcluster.cluster.workers.send_budget import CAST_BYTES, SendBudget
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.cluster.workers.via import Place, WorkerVia, node_at
from zmqcluster.constants import BUSY_BYTES
from zmqcluster.core import Call, current_scheduler, is_exiting
from zmqcluster.errors import (
    CallTimeout,
    LinkBusy,
    NoConnectionError,
    NoMember,
    NoProcessError,
    NoQuorum,
    NotRegistered,
    NotSaved,
    Overloaded,
    ServerExited,
    StateUnreachable,
)
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.lost_casts import report_lost_casts
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import let_others_run

__all__ = ["MAYBE_DONE", "NOT_DONE", "PAUSES_S", "Outgoing", "StartSlots", "WorkerRoute"]

NOT_DONE = (NoProcessError, NotRegistered, NotSaved, NoMember)  # errors of a call that had no effect
MAYBE_DONE = (NoConnectionError, CallTimeout)
PAUSES_S = (0.0, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.8)  # backoff between tries
BUSY_PAUSE_S = 0.002  # while the connection is busy
SENT_MAX = 256  # queued casts that may be in flight at once: each crash returns all of them to the queue
SENT_BYTES_MAX = 8 * 1024 * 1024  # of large unconfirmed casts, by ``bytes_of``: they must not fill the worker's node
SMALL_BYTES_MAX = 2 * CAST_BYTES  # the budget alone limits such casts
REFUSED_PAUSE_S = 0.5  # between two tries to start a worker whose node is overloaded
FIRST_STARTS_MAX, RETRIED_STARTS_MAX = 1_000, 256


class StartSlots:
    """Limit on concurrent requests to start workers of one kind.

    After an outage thousands of routes have casts. If all asked at once, their requests would time out in the
    supervisor's mailbox, and their retries would keep it full. A route whose last request has timed out, or was
    refused, takes one of ``retries``, so new routes do not wait behind it.
    """

    def __init__(self) -> None:
        self.first = asyncio.Semaphore(FIRST_STARTS_MAX)
        self.retries = asyncio.Semaphore(RETRIED_STARTS_MAX)


class Outgoing(NamedTuple):
    """A cast or a call that may have to wait.

    Attributes:
        number: sequence number on this node, assigned at the first try.
        send: sends it to a pid, as its sender. Returns the call, or the receipt.
        turn: for a call, the promise that it has been sent.
        size_bytes: the memory of a cast, see send_budget.py.
    """

    number: int
    send: Callable[[Place], Any]
    context: contextvars.Context
    turn: Call | None = None
    size_bytes: int = 0


class WorkerRoute:
    """The queue of one node for one worker. It exists as long as it has messages.

    Args:
        on_change: called with the route and the change of ``casts_count``, even if that is 0.
    """

    def __init__(
        self,
        via: WorkerVia,
        starter: WorkerStarter,
        on_change: Callable[[WorkerRoute, int], None],
        budget: SendBudget,
        slots: StartSlots,
    ) -> None:
        self.via = via
        self.casts_count = 0  # that wait, or are not confirmed
        self.casts_bytes = 0
        self._budget = budget
        self._slots = slots
        self._is_start_late = False
        self._starter = starter
        self._on_change = on_change
        self._waiting: OrderedDict[int, Outgoing] = OrderedDict()  # by number
        self._is_sorted = True
        self._sent: dict[Call, Outgoing] = {}  # by receipt
        self._sent_bytes = 0  # of the large ones
        self._pid: Place | None = None  # to which they were sent
        self._ended: Place | None = None  # a stopped instance that the registry may still return
        self._found: Pid | None = None  # the instance that the last start has returned
        self._is_pumping = False
        self._answered: asyncio.Future[None] | None = None  # done when at most ``_awaited_count`` are unconfirmed
        self._awaited_count = 0
        self._tries_count = 0  # tries to start the worker since it last took a message
        self._lost: Counter[tuple[str, bool]] | None = None  # by reason and whether it is certain; not reported yet
        self._no_member: NoMember | None = None  # why the last start failed

    @property
    def is_empty(self) -> bool:
        return not (self._is_pumping or self._sent)

    def is_open(self, pid: Place | None) -> bool:
        """Whether a message may go to ``pid`` at once."""
        return not self._is_pumping and pid is not None and not self._must_wait(pid)

    def _must_wait(self, pid: Place | None) -> bool:
        """Whether a message to ``pid`` could reach another instance than the unconfirmed casts."""
        return bool(self._sent) and (pid != self._pid or type(pid) is tuple)

    def _instance_at(self, pid: Place | None) -> Place | None:
        """Return the pid in place of an address, if it is known."""
        found = self._found
        return found if found is not None and type(pid) is tuple and found.node == pid[1] else pid

    # --- for senders

    def cast(self, outgoing: Outgoing, pid: Place | None) -> None:
        """Send a cast to ``pid``, which has the name, or keep it. Raises if it cannot be sent at all."""
        self._count(outgoing, 1)
        pid = self._instance_at(pid)
        if pid is not None and self.is_open(pid) and self._sent_bytes < SENT_BYTES_MAX:
            try:
                return self._track(outgoing, pid, outgoing.send(pid))
            except NoProcessError:
                self._ended = pid
            except NoConnectionError:
                pass  # it was not sent
            except BaseException:
                self._count(outgoing, -1)
                raise
        return self._keep(outgoing)

    async def wait_for_turn(self, outgoing: Outgoing, ended: Place | None) -> None:
        """Wait until the call has been sent. ``ended`` is an instance that did not handle it.

        Raises:
            CallTimeout, NoMember: its ``turn`` has timed out.
            Overloaded: too many starts wait.
            ClusterError: as ``Workers.start``.
        """
        assert outgoing.turn is not None
        self._ended = ended or self._ended
        self._keep(outgoing)
        try:
            await outgoing.turn
        except CallTimeout as error:
            error.store_problem = "" if node().store is None else current_writer().problem()
            raise copy.copy(self._no_member) or error from None
        finally:
            self._waiting.pop(outgoing.number, None)

    def abandon(self, problem: BaseException) -> None:
        """Drop all casts, because nothing will start the worker or take its receipts any more."""
        self._fail_waiting(problem)
        sent, self._sent, self._sent_bytes = self._sent, {}, 0
        for receipt, outgoing in sent.items():
            receipt.cancel()
            self._lose(outgoing, "this node stops before the worker has confirmed them", is_certain=False)
        self._on_answered()
        self._report_lost()

    # --- receipts

    def _count(self, outgoing: Outgoing, change: int) -> None:
        size_bytes = change * outgoing.size_bytes
        self.casts_count += change
        self.casts_bytes += size_bytes
        self._budget.count_cast(self, size_bytes)
        self._on_change(self, change)

    def _track(self, outgoing: Outgoing, pid: Place, receipt: Call) -> None:
        if outgoing.size_bytes > SMALL_BYTES_MAX:
            self._sent_bytes += outgoing.size_bytes
        self._pid, self._sent[receipt] = pid, outgoing
        receipt.add_done_callback(self._on_receipt, context=current_scheduler().context)

    def _on_receipt(self, receipt: Call) -> None:
        outgoing = self._sent.pop(receipt, None)
        if outgoing is None:
            return  # it was abandoned
        if outgoing.size_bytes > SMALL_BYTES_MAX:
            self._sent_bytes -= outgoing.size_bytes
        error = receipt.exception()
        if isinstance(error, NOT_DONE):
            self._ended = self._pid
            self._keep(outgoing)
        elif error is None or isinstance(error, LinkBusy):  # LinkBusy: only the receipt could not be sent
            self._tries_count = 0
            self._count(outgoing, -1)
        else:
            self._tries_count = 0
            self._pump_soon()  # which reports all that were lost together
            self._lose(outgoing, str(error), is_certain=not isinstance(error, (*MAYBE_DONE, ServerExited)))
        if len(self._sent) <= self._awaited_count:
            self._on_answered()

    def _on_answered(self) -> None:
        if self._answered is not None and not self._answered.done():
            self._answered.set_result(None)

    def _lose(self, outgoing: Outgoing, why: str, *, is_certain: bool = True) -> None:
        self._lost = self._lost or Counter()
        self._lost[why, is_certain] += 1
        self._count(outgoing, -1)

    def _report_lost(self) -> None:
        lost, self._lost = self._lost or Counter(), None
        for (why, is_certain), count in lost.items():
            report_lost_casts(self.via.scope, self.via.key, count, why, is_certain=is_certain)

    # --- what waits

    def _keep(self, outgoing: Outgoing) -> None:
        if self._waiting and outgoing.number < next(reversed(self._waiting)):
            self._is_sorted = False
        self._waiting[outgoing.number] = outgoing
        self._pump_soon()

    def _pump_soon(self) -> None:
        if not self._is_pumping:
            self._is_pumping = True
            current_scheduler().spawn(self._pump())

    async def _pump(self) -> None:
        """The process of the route: runs until nothing waits."""
        scheduler = current_scheduler()
        try:
            while self._waiting:
                pid = self._next_place()
                if self._must_wait(pid) or (self._sent and pid == self._ended):
                    await self._wait_for_receipts(0)
                elif len(self._sent) >= SENT_MAX:
                    await self._wait_for_receipts(SENT_MAX // 2)
                elif self._sent_bytes >= SENT_BYTES_MAX and next(iter(self._waiting.values())).turn is None:
                    await self._wait_for_receipts(len(self._sent) // 2)
                elif pid is None or pid == self._ended or not self._send_next(pid):
                    self._report_lost()
                    if self._tries_count:
                        await asyncio.sleep(PAUSES_S[min(self._tries_count, len(PAUSES_S) - 1)])
                    self._tries_count += 1
                    await self._start_worker()
                elif self._waiting:
                    await self._pace(pid)
        except Exception as problem:  # the registry does not run any more
            self._fail_waiting(problem)
        finally:
            if not scheduler.has_left and is_exiting():
                self.abandon(NoMember("this node stops"))
            self._is_pumping = False
            self._report_lost()
            self._on_change(self, 0)

    def _first(self) -> Outgoing:
        if not self._is_sorted:
            self._waiting, self._is_sorted = OrderedDict(sorted(self._waiting.items())), True
        return next(iter(self._waiting.values()))

    def _next_place(self) -> Place | None:
        """Return where the first message that waits can go; None: the worker has to be started, or asked for."""
        pid = self.via.whereis()
        if type(pid) is not tuple or self._first().turn is not None:
            return pid
        pid = self._instance_at(pid)
        return None if type(pid) is tuple and len(self._waiting) > 1 else pid

    async def _wait_for_receipts(self, left_count: int) -> None:
        self._answered, self._awaited_count = asyncio.get_running_loop().create_future(), left_count
        await self._answered

    async def _start_worker(self) -> None:
        if not self._waiting:
            return
        try:
            self._no_member = None
            await self._start_in_slot()
        except NoMember as error:
            self._no_member = error
        except (*NOT_DONE, NoConnectionError, LinkBusy):
            pass  # the next try may succeed
        except (NoQuorum, StateUnreachable) as error:
            self._fail_waiting(error, keeps_casts=True)
        except Exception as error:
            self._fail_waiting(error)

    async def _start_in_slot(self) -> None:
        """If the start is refused the calls fail, and the casts wait for another try."""
        async with self._slots.retries if self._is_start_late else self._slots.first:
            self._is_start_late = False
            try:
                if self._waiting:
                    may_use_address = not self.casts_count and self._ended is None and self._tries_count == 1
                    self._found = await self._starter.start(self.via.key, lazily=may_use_address)
                    if type(self._ended) is tuple:  # its shard takes messages again
                        self._ended = None
            except Overloaded as error:
                self._is_start_late = True
                self._fail_waiting(error.with_traceback(None), keeps_casts=True)
                if self._waiting:
                    await asyncio.sleep(REFUSED_PAUSE_S)
            except CallTimeout:
                self._is_start_late = True  # it may still start, for example when its store is back

    async def _pace(self, pid: Place) -> None:
        """Keep a long queue from filling the connection, which all senders share, or blocking the event loop."""
        scheduler = current_scheduler()
        connection = scheduler.connection_to(node_at(pid))
        if connection is not None and connection.direct_bytes > BUSY_BYTES // 2:
            await asyncio.sleep(BUSY_PAUSE_S)
        else:
            await let_others_run(scheduler)

    def _send_next(self, pid: Place) -> bool:
        """Send the first message that waits. False: it was not sent, and waits for another try."""
        outgoing = self._first()
        try:
            if outgoing.turn is None:
                self._track(outgoing, pid, outgoing.context.run(outgoing.send, pid))
            elif not outgoing.turn.done():
                outgoing.context.run(outgoing.send, pid)
                outgoing.turn.reply(None)
        except (NoProcessError, NoConnectionError, LinkBusy):
            return False
        except Exception as error:  # such as a value that cannot be sent to another node
            self._fail(outgoing, error)
        del self._waiting[outgoing.number]
        return True

    def _fail_waiting(self, error: BaseException, *, keeps_casts: bool = False) -> None:
        for outgoing in list(self._waiting.values()):
            if outgoing.turn is not None or not keeps_casts:
                del self._waiting[outgoing.number]
                self._fail(outgoing, error)

    def _fail(self, outgoing: Outgoing, error: BaseException) -> None:
        if outgoing.turn is None:
            self._lose(outgoing, str(error))
        elif not outgoing.turn.done():
            outgoing.turn.fail(error)
