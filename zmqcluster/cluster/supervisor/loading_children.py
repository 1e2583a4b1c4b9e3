"""Durable children of a cluster supervisor whose states are being loaded. Their processes start with these states.

    add(run, key, start) ──> StateWriter.load ──> StatesLoaded to the supervisor ──> start_next()

No child needs a coroutine that waits for its state, so durable children fail over as fast as others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from zmqcluster.cluster.supervisor.protocol.child_reconciler import STEP_CHILDREN_MAX
from zmqcluster.core import Scheduler, UndroppableMessage, current_scheduler, new_pair
from zmqcluster.core import self as current_pid
from zmqcluster.errors import StateUnreachable
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.fields import DurableFields
from zmqcluster.otp.durable.server_state import LoadedState
from zmqcluster.otp.durable.state_writer import StateWriter, current_writer
from zmqcluster.runtime.process import send
from zmqcluster.stores.store import Key, Saved

__all__ = ["LoadingChildren", "StatesLoaded"]

RELOAD_S = 1.0  # delay between attempts to load a state whose replicas are unreachable
STEP_S_MAX = 0.005  # of one batch: an ``init`` may block the event loop

Start = Callable[[LoadedState | None], Pid | None]  # None: the child loads its state by itself, see ``LoadingChild``


class StatesLoaded(UndroppableMessage):
    """``LoadingChildren.start_next`` has children to start."""


class LoadingChildren:
    """The loading children of the running supervisor, by the number of their run."""

    def __init__(self) -> None:
        self.supervisor = current_pid()
        self.starts: dict[int, Start] = {}
        self.loaded: list[tuple[int, LoadedState | None]] = []

    def __len__(self) -> int:
        return len(self.starts)

    def add(self, run: int, name: str, fields: DurableFields, start: Start) -> None:
        """Load the state of a child. Raises ConfigError if the node has no store."""
        writer, key = current_writer(), new_pair(Key, fields.kind, name)
        writer.gate.load(key, LoadingChild(self, run, writer, key, fields.version))
        self.starts[run] = start

    def drop(self, run: int) -> bool:
        """Cancel the start of ``run``; return whether it was pending."""
        return self.starts.pop(run, None) is not None

    def start_next(self) -> Iterator[tuple[int, Pid | None]]:
        """Start a batch of children whose states are loaded; yield run and pid. A further batch gets a new message."""
        time = current_scheduler().loop.time
        end_s, count = time() + STEP_S_MAX, 0
        for count, (run, state) in enumerate(self.loaded[:STEP_CHILDREN_MAX], 1):  # noqa: B007
            start = self.starts.pop(run, None)
            if start is not None:
                yield run, start(state)
            if time() > end_s:
                break
        del self.loaded[:count]
        if self.loaded:
            send(self.supervisor, StatesLoaded())


class LoadingChild:
    """Takes the answer of the state writer, as a future does.

    A state of another version may take several turns to convert, and one that cannot be loaded needs a crash report. In
    both cases the child's own process loads it again.
    """

    __slots__ = ("_asked_s", "_children", "_key", "_run", "_version", "_writer")

    def __init__(self, children: LoadingChildren, run: int, writer: StateWriter, key: Key, version: int) -> None:
        self._children = children
        self._run = run
        self._writer = writer
        self._key = key
        self._version = version
        self._asked_s = writer.now_s()

    def done(self) -> bool:
        return self._run not in self._children.starts

    def set_result(self, saved: Saved | None) -> None:
        loaded = self._children.loaded
        if saved is None or (saved.version != self._version and saved.state is not None):
            loaded.append((self._run, None))
        else:
            loaded.append((self._run, (self._writer, self._key, saved, self._asked_s)))
        if len(loaded) == 1:
            send(self._children.supervisor, StatesLoaded())

    def set_exception(self, error: BaseException) -> None:
        if isinstance(error, StateUnreachable):  # no other node could start it, and it has not failed
            scheduler = current_scheduler()
            scheduler.loop.call_later(RELOAD_S, self._load_again, scheduler)
        else:
            self.set_result(None)

    def _load_again(self, scheduler: Scheduler) -> None:
        if scheduler.is_alive(self._children.supervisor):  # else the node may have stopped
            self._writer.gate.load(self._key, self)
