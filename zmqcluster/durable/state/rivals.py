"""Rivals: two instances of one durable server on the two sides of a partition, which both reach the store.

Each instance finds the other's *mark* of an attempt, and could take that attempt for lost. They would then interrupt
each other for ever. A node learns of a rival when the store refuses its instance. That server is then *contested* on
the node, and its next instances *yield*: they leave marked work alone.

A dead rival looks like one in a long step, so a contested instance commits a *sign of life* while it runs marked work:

    refused ──> yield for SILENCE_S ──> yield while another node's sign is new ──> take over, and commit signs

Taking over is a commit, so it is refused if the rival has committed since the load. A wrong guess, as from a clock
that is ahead, therefore only repeats an attempt.

Signs cannot be relied on if the work blocks the event loop. The node then yields for a minute, and twice as long
after each further refusal.
"""

import asyncio
import math
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from zmqcluster.core import CommitTracker, current_scheduler
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

SIGN = "zc.alive"  # entry of the state: [node, Unix time in ms]
SIGN_EVERY_S = 2.5
SILENCE_S = 10.0  # a rival without a sign for so long is taken for dead
YIELD_S_MIN = 60.0  # without signs
YIELD_S_MAX = 300.0  # also how long a server stays contested after its node has yielded
RIVALS_MAX = 100_000


class RefusedInstance(NamedTuple):
    """The store has refused this node's instance of a server at ``at_s``, on the clock of the node's loop."""

    at_s: float
    yield_s: float


RIVALS: NodeKey[dict[Key, RefusedInstance]] = NodeKey("durable.rivals")  # by server, the oldest first


class Rivalry:
    """What one instance knows of its rivals, and its own signs of life.

    Args:
        has_attempt: returns whether the instance runs marked work.
    """

    __slots__ = ("_began_ms", "_has_attempt", "_signed_s", "_state", "_timer", "_was_silent", "_writer")

    def __init__(self, state: CommitTracker, writer: Committer, has_attempt: Callable[[], bool]) -> None:
        self._state = state
        self._writer = writer
        self._has_attempt = has_attempt
        self._began_ms = writer.clock.unix_ms()
        self._timer: asyncio.TimerHandle | None = None  # for the next sign
        self._signed_s = math.inf
        self._was_silent = False  # one of its signs came too late

    # --- yielding

    @property
    def is_contested(self) -> bool:
        """Whether the store has lately refused this node's instance."""
        refused = self._last_refusal()
        return refused is not None and self._writer.now_s() < refused.at_s + refused.yield_s + YIELD_S_MAX

    def must_yield(self) -> bool:
        """Return whether marked work may be running on a rival."""
        return self._waits_after_refusal() or self._has_new_sign()

    def _last_refusal(self) -> RefusedInstance | None:
        return current_scheduler().node_local.get(RIVALS, {}).get(self._state.store_key)

    def _waits_after_refusal(self) -> bool:
        refused = self._last_refusal()
        if refused is None or self._writer.now_s() >= refused.at_s + refused.yield_s:
            return False
        return self._writer.is_cut_off_since(refused.at_s)  # else the partition has ended

    def _has_new_sign(self) -> bool:
        sign = self._state.extra_fields.get(SIGN)
        if sign is None or sign[0] == current_scheduler().node or not self._misses_node():
            return False
        signed_ms = min(sign[1], self._began_ms)  # the rival's clock may be ahead
        return self._writer.clock.unix_ms() < signed_ms + SILENCE_S * 1000

    def _misses_node(self) -> bool:
        return self._writer.is_cut_off_since(math.inf)

    def on_refused(self) -> None:
        """The store has refused this instance, which has attempted work. Make the node's next instances yield."""
        if self._waits_after_refusal():
            return
        rivals = current_scheduler().node_local.setdefault(RIVALS, {})
        now_s = self._writer.now_s()
        refused = RefusedInstance(now_s, self._next_yield_s(now_s))
        rivals.pop(self._state.store_key, None)  # so that the new entry is the last
        rivals[self._state.store_key] = refused
        while True:
            key, oldest = next(iter(rivals.items()))
            is_outdated = oldest.at_s + oldest.yield_s + YIELD_S_MAX < now_s
            if not is_outdated and len(rivals) <= RIVALS_MAX:
                return
            del rivals[key]

    def _next_yield_s(self, now_s: float) -> float:
        if not (self._was_silent or self._is_silent(now_s)):
            return SILENCE_S
        last = self._last_refusal()
        has_yielded_in_vain = last is not None and self.is_contested and last.at_s + last.yield_s <= now_s
        if last is None or not has_yielded_in_vain:
            return YIELD_S_MIN
        return min(max(2 * last.yield_s, YIELD_S_MIN), YIELD_S_MAX)

    # --- signs of life

    def on_mark(self) -> None:
        """The running handler marks an attempt. If the server is contested, add a sign, and repeat it from now on."""
        entries = self._state.extra_fields
        may_have_rival = SIGN in entries or self.is_contested
        if not (may_have_rival and self._misses_node()):
            entries.pop(SIGN, None)
            return
        entries[SIGN] = self._new_sign()
        if self._timer is None:
            self._sign_later()

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _new_sign(self) -> list[object]:
        return [current_scheduler().node, self._writer.clock.unix_ms()]

    def _is_silent(self, now_s: float) -> bool:
        return now_s - self._signed_s > SILENCE_S

    def _sign_later(self) -> None:
        """The timer is the loop's, because the agenda's message would wait behind the long handler of an alarm."""
        scheduler = current_scheduler()
        self._signed_s = self._writer.now_s()
        self._timer = scheduler.loop.call_later(SIGN_EVERY_S, self._sign, context=scheduler.context)

    def _sign(self) -> None:
        """Commit the next sign, or remove the last one when the work or the partition is over."""
        state = self._state
        self._was_silent = self._was_silent or self._is_silent(self._writer.now_s())
        self._signed_s = math.inf
        self._timer = None
        if state.is_refused or state.has_crashed or not state.is_awake:
            return
        if self._has_attempt() and self._misses_node():
            self._commit(self._new_sign())
            self._sign_later()
        else:
            self._commit(None)

    def _commit(self, sign: list[object] | None) -> None:
        """Commit the last settled state with another sign. A handler may be running, whose changes must stay out."""
        state = self._state
        settled = SimpleNamespace()
        settled_entries = state.fields.load(settled, state.encoded)
        for entries in (settled_entries, state.extra_fields):
            if sign is None:
                entries.pop(SIGN, None)
            else:
                entries[SIGN] = sign
        cast(Any, state).take_settled(settled, settled_entries)
