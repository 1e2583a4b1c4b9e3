"""The interface between servers and durability: all that servers, supervisors and streams know of a saved state.

A class that is defined with ``durable=`` gets one ``Durability`` object, as its attribute ``_durable``. Other classes
have None there. The object loads a server's state, wraps its handlers, and tells a supervisor when the server's work
is finished.

``durability_of`` and ``start_state_writer`` are the only users of the durable code in this layer and those around
it, and import it lazily. So a program that has no durable class, and never uses its store, never imports that code.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, Protocol

from zmqcluster.native.annotations import Scope, annotations_of, named_by, scope_of
lazy from zmqcluster.core import Call
lazy from zmqcluster.durable.assembly import define_class, start_writer
lazy from zmqcluster.errors import UsageError
lazy from zmqcluster.ids import Pid
lazy from zmqcluster.otp.server.callback_arguments import Alarm
lazy from zmqcluster.otp.state_machine_events import Event, StateTimers

# Only handles use these attributes of GenServer, so a durable state may have attributes of the same names.
OF_HANDLES = ("dest", "pid", "whereis")
OWN_SERVERS = ("zmqcluster.cluster.", "zmqcluster.network.protocol.")  # these lie below durable workers
COLLECTIONS = ("Log", "Table")  # the public classes that only a durable server can have as attributes

LoadedState = Any  # a state that was loaded before its server has a process; only ``Durability`` looks into it


class DurableHandlers(NamedTuple):
    """The handlers of a class that durability replaces. ``calls`` are its typed calls, by name."""

    calls: dict[str, Callable[..., Any]]
    handle_call: Callable[..., Any]
    handle_info: Callable[..., Any]
    on_exit: Callable[..., Any] | None = None


class StateReceiver(Protocol):
    """A supervisor that has states loaded before it starts their children. A *run* is the number of one start."""

    def is_waiting_for(self, run: int) -> bool:
        """Return whether the start is still wanted."""
        ...

    def on_loaded(self, run: int, loaded: LoadedState | None) -> None:
        """Take the state of a child. None means that the child's own process must load it."""

    def retry_later(self, load: Callable[[], None]) -> None:
        """Call ``load`` after a pause, because the replicas of a state are unreachable."""


class StreamState(Protocol):
    """The state of a durable server as one of its streams sees it: as the last finished handler has left it."""

    @property
    def encoded(self) -> bytes:
        """The present state. It is another object after each change."""
        ...

    def enter_process(self) -> None:
        """Prepare the running process, which is the one of the stream's generator."""

    def read(self, name: str) -> Any:
        """Return the value of a saved attribute."""

    def refusal(self, name: str) -> UsageError:
        """Return the error for a stream that changes a saved attribute."""
        ...

    def check_unchanged(self, *, is_last: bool = False) -> None:
        """Raise UsageError if the generator has changed a value that it has read."""

    def check_if_old(self) -> None:
        """Have the store check that no other instance has a later state, unless it has done so lately."""

    def confirm(self, confirmed: Call) -> None:
        """Reply to ``confirmed`` when the store has confirmed the present state."""


class EventStore(Protocol):
    """The postponed casts and inserted events of a durable state machine: see durable/server/state_machine.py."""

    def resume(self) -> list[tuple[Any, Event]]: ...
    def add(self, event: Event, state: Any) -> None: ...
    def remove(self, event: Event) -> None: ...
    def on_event(self, event: Event) -> None: ...
    def on_failed(self) -> None: ...


class Durability(Protocol):
    """What a durable class adds to its servers.

    Attributes:
        kind: the name of the class in the store.
        names: its saved attributes, except its Logs and Tables.
        roll_back_refusals: whether a call that is refused leaves the state unchanged.
    """

    kind: str
    names: tuple[str, ...]
    roll_back_refusals: bool

    # --- the class

    @property
    def attribute_names(self) -> tuple[str, ...]:
        """All saved attributes, including Logs and Tables."""
        ...

    def check_class(self, base: type[Any]) -> None:
        """Before the first start, raise ConfigError for an invalid setting, and log likely mistakes."""

    def wrap_handlers(self, handlers: DurableHandlers) -> DurableHandlers:
        """Return the handlers that the core runs in place of those of the class."""
        ...

    def is_own_call(self, name: str) -> bool:
        """Return whether durability has added this typed call, and the call runs no code of the program."""
        ...

    # --- the life of a server

    def load_state(self, server: Any, name: Any) -> Awaitable[None]:
        """Give a server the state that is saved under its name. Called in its process, before ``init``."""
        ...

    def on_repeated_start(self, name: str) -> None:
        """Note before its load that earlier starts of a child may have killed their nodes. Raises as ``preload``."""

    def preload(self, name: str, receiver: StateReceiver, run: int) -> None:
        """Begin to load the state of a child that has no process yet. Raises ConfigError if the node has no store."""

    def restore_state(self, server: Any, loaded: LoadedState, register: Callable[[Pid], None] | None, pid: Pid) -> None:
        """Register a child, and give it the state from ``preload``. Called in its process, before ``init``."""

    def is_restoring(self, server: Any) -> bool:
        """Return whether a server has begun to take its saved state, but does not have it."""
        ...

    def begin(self, server: Any) -> None:
        """Save what ``init`` has changed, and all changes from now on."""

    def changing_class(self, server: Any) -> AbstractContextManager[None]:
        """Adapt the state of a server that has just got this class. The result surrounds its ``code_change``."""
        ...

    def may_sleep(self, server: Any) -> bool:
        """Return whether an idle server may stop until its next call: it has no letters, jobs or Bus handlers."""
        ...

    def has_workers(self) -> bool:
        """Return whether this node runs the class under ``Workers``."""
        ...

    def start_again(self, name: str, *, has_moved: bool) -> None:
        """Have a worker started without a call, because the handlers that its ``init`` registers have ended."""

    def leave_stopped(self, name: str) -> None:
        """Undo ``start_again``, because a later instance of the worker was stopped on purpose."""

    def begin_to_end(self, server: Any, message: Any, reason: Any) -> Any:
        """Return the exit reason of a server that ``message`` has ended. Called before ``terminate``."""

    # --- draining a server that moves to another node

    def may_delay_stop(self, server: Any) -> bool:
        """Return whether a server that was told to stop may finish its handler, although its ``shutdown_s`` is over."""
        ...

    def set_moving(self, server: Any, is_moving: bool) -> None:
        """Let the running steps of its jobs finish, and begin no others; with False, let the jobs continue."""

    def may_drain_jobs(self, server: Any) -> bool:
        """Return False while a step outlasts an earlier drain, or could hold up the other steps of its job in one."""
        ...

    def runs_jobs(self, server: Any) -> bool:
        """Return whether an attempt of one of its jobs is running."""
        ...

    def count_result_waiters(self, server: Any) -> int:
        """Return how many of its deferred replies are results of jobs. Their callers ask the next node."""
        ...

    def waits_for_store(self, server: Any) -> bool:
        """Return whether it has a commit that waits out an outage of the store."""
        ...

    # --- streams

    def stream_state(self, server: Any, stream: str) -> StreamState:
        """Return the server's state for a new stream. ``stream`` names it in errors."""
        ...

    # --- state machines

    def timers_of(self, machine: Any) -> StateTimers:
        """Return timers that are saved with the machine's state."""
        ...

    def events_of(self, machine: Any) -> EventStore:
        """Return what saves the machine's postponed events with its state."""
        ...

    def is_restarting(self, machine: Any) -> bool:
        """Return whether the machine has refused a call, and must handle no further event before its restart."""
        ...

    def admit_timeout(self, machine: Any, name: str) -> Awaitable[bool]:
        """Return whether the machine may handle a timeout now. If not, the timeout fires again later."""
        ...

    def postpone_alarm(self, machine: Any, alarm: Alarm) -> None:
        """Keep a ringing alarm saved until ``release_alarm``, because the machine may handle it later."""

    def release_alarm(self, machine: Any, alarm: Alarm) -> None:
        """Remove an alarm that the machine has handled, or advance it if it repeats."""

    def settle(self, machine: Any) -> None:
        """Save the changes so far, so that a later refusal does not roll them back."""


def durability_of(cls: type[Any], kind: str | None, base: type[Any], local: Scope) -> Durability | None:
    """Return the durability of a server class that is being defined; None if its state is not saved.

    Args:
        kind: the argument ``durable=`` of the class.
        base: GenServer.
        local: the names around the definition of the class.
    Raises:
        ConfigError: the class is invalid as a durable one, or it has a durable parent and no ``durable=``.
    """
    if kind is None and not _may_lack_durable(cls, base, local):
        return None
    return define_class(cls, kind, base, local)


def start_state_writer() -> Any:
    """Start the process through which the running node uses its store, with all durable features; return its writer.

    Raises:
        ConfigError: the node has no store.
    """
    return start_writer()


def _may_lack_durable(cls: type[Any], base: type[Any], local: Scope) -> bool:
    """Return whether a class without ``durable=`` has a durable parent, or an annotation that names a Log or a Table.

    The durable code explains such mistakes. Names are compared, because the two classes cannot be imported here; it
    ignores another class of the same name.
    """
    for each in cls.__mro__:
        if getattr(each, "_durable", None) is not None:
            return True
        if each in base.__mro__ or each.__module__.startswith(OWN_SERVERS):
            continue
        for hint in annotations_of(each).values():
            if any(_is_collection(named) for named in named_by(hint, scope_of(each, local))):
                return True
    return False


def _is_collection(named: type[Any] | str) -> bool:
    if isinstance(named, str):  # a name that is imported in a function, or only for type checkers
        return named in COLLECTIONS
    return named.__name__ in COLLECTIONS and named.__module__.startswith("zmqcluster.")
