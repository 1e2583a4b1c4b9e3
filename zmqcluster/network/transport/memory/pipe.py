"""One direction of a simulated connection, and the protocol of simulated network faults.

    push ──> [(due, frame) (due, frame) ...] ──deliver──> receiver        due never decreases: order is kept
                        │ the route is cut when the first frame is due
                        └─> held ──release──> deliver                     as TCP: silence, then all frames, or the end

Invariant: a pipe delivers a prefix of the pushed frames, in order, each frame once.
Rule: ``NetworkFaults`` makes every random choice; the code here makes none.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from typing import Protocol

SAME_INSTANT_S = 1e-7  # sums of floating point delays that mean the same moment


class NetworkFaults(Protocol):
    """The faults of a simulated network; ``source`` and ``target`` are names of nodes."""

    def passes(self, source: str, target: str) -> bool:
        """Return whether packets get from ``source`` to ``target``; a connection needs both directions."""
        ...

    def latency_ms(self, source: str, target: str) -> float:
        """Return the latency of this frame."""
        ...

    def gossip_ms(self, source: str, target: str) -> float | None:
        """Return the latency of this gossip frame; None: it is lost."""
        ...

    def gossip_copies(self, source: str, target: str) -> Sequence[tuple[float, bool]]:
        """Return the latency of each copy of a gossip frame that arrives, and whether it may overtake earlier ones.

        None arrives if the route is cut.
        """
        ...

    def retry_ms(self) -> float:
        """Return the time between two attempts of a dial. Source: libzmq RECONNECT_IVL."""
        ...

    def notice_ms(self) -> float:
        """Return the time from a heal until an old connection delivers frames again, or is known to be broken."""
        ...

    def outlives_cut(self) -> bool:
        """Return whether an established connection continues after a heal, as TCP does if no end timed out."""
        ...

    def gives_up_ms(self) -> float | None:
        """Return the time from a cut until the kernel ends the connection; None: later than the heal."""
        ...

    def kept(self, frames: int) -> int:
        """Return how many of the frames in flight still arrive after their sender is killed."""
        ...


class NoFaults:
    """A network without faults, with a latency of 0.1 ms."""

    def passes(self, source: str, target: str) -> bool:
        return True

    def latency_ms(self, source: str, target: str) -> float:
        return 0.1

    def gossip_ms(self, source: str, target: str) -> float | None:
        return 0.1

    def gossip_copies(self, source: str, target: str) -> Sequence[tuple[float, bool]]:
        delay_ms = self.gossip_ms(source, target) if self.passes(source, target) else None
        return () if delay_ms is None else ((delay_ms, False),)

    def retry_ms(self) -> float:
        return 100.0

    def notice_ms(self) -> float:
        return 0.0

    def outlives_cut(self) -> bool:
        return True

    def gives_up_ms(self) -> float | None:
        return None

    def kept(self, frames: int) -> int:
        return frames


def drop_all(frames: int) -> int:
    """Return 0: at an abrupt end all frames in flight are lost."""
    return 0


class Pipe:
    """One direction of a connection."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        faults: NetworkFaults,
        route: tuple[str, str],
        deliver: Callable[[list[bytes]], None],
        context: Context,
    ) -> None:
        self._loop = loop
        self._faults = faults
        self._route = route
        self._deliver = deliver
        self._context = context  # of the receiver, for its callbacks
        self._frames: deque[tuple[float, bytes]] = deque()
        self._last_due = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._is_held = False
        self._is_ended = False
        self._never_acked_count = 0  # pushed after the end, or delivered while the opposite direction is cut

    @property
    def unacked_count(self) -> int:
        """The number of frames that fill the sender's window."""
        return len(self._frames) + self._never_acked_count

    @property
    def is_busy(self) -> bool:
        """Whether frames are in flight."""
        return bool(self._frames)

    def push(self, frame: bytes) -> None:
        """Send ``frame`` after all earlier frames."""
        if self._is_ended:
            self._never_acked_count += 1
            return
        due = self._loop.time() + self._faults.latency_ms(*self._route) / 1000
        self._last_due = due = max(due, self._last_due)
        self._frames.append((due, frame))
        if self._timer is None and not self._is_held:
            self._schedule(due)

    def release(self, after_ms: float) -> None:
        """Deliver the held frames, because the route is no longer cut."""
        self._never_acked_count = 0
        if self._is_held and self._frames:
            self._is_held = False
            self._schedule(self._loop.time() + after_ms / 1000)

    def end(self, kept: Callable[[int], int] = drop_all) -> None:
        """End the sending side. Of the frames in flight the first ``kept(count)`` still arrive, and no later frame."""
        keep = kept(len(self._frames))
        while len(self._frames) > keep:
            self._frames.pop()
            self._never_acked_count += 1
        self._is_ended = True
        if not self._frames and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def push_last(self, frame: bytes) -> None:
        """Send the frame that reports the end, after the frames that still arrive."""
        self._is_ended = False
        self.push(frame)
        self._is_ended = True

    def _schedule(self, when: float) -> None:
        self._timer = self._loop.call_at(when, self._arrive, context=self._context)

    def _arrive(self) -> None:
        self._timer = None
        source, target = self._route
        if not self._faults.passes(source, target):
            self._is_held = True
            return
        now = self._loop.time() + SAME_INSTANT_S
        arrived = []
        while self._frames and self._frames[0][0] <= now:
            arrived.append(self._frames.popleft()[1])
        if self._frames:
            self._schedule(self._frames[0][0])
        if not self._faults.passes(target, source):
            self._never_acked_count += len(arrived)
        self._deliver(arrived)
