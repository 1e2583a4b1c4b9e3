"""Child specifications: how a supervisor starts a child, when it restarts it, and how it stops it.

A list of children accepts a ``ChildSpec``, a GenServer class (no arguments; its name is the id), a tuple of a class and
its arguments, or an object with a ``child_spec()``. A class can define the specification of its servers in a
classmethod ``child_spec(*arguments)``. Source: OTP supervisor, Elixir Supervisor.

A specification is sent to a supervisor on another node with the wire name of its class, which must be imported there:

    ChildSpec(id, server=Worker, ...) ──encoded──> RemoteChildSpec(id, "shop.work:Worker", ...) ──> ChildSpec
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import field
from typing import Any, Literal, Protocol, get_args, runtime_checkable

from zmqcluster.core import message
from zmqcluster.errors import ConfigError
from zmqcluster.exits import is_expected
from zmqcluster.ids import Via, check_registrable, is_name
from zmqcluster.native.brief_text import outline
from zmqcluster.native.message_types import register_stand_in
from zmqcluster.native.wire_names import wire_name
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.server.server_classes import resolve_server
from zmqcluster.runtime.process import is_duration
from zmqcluster.support.frozen import frozen

Restart = Literal["permanent", "transient", "temporary"]
Kind = Literal["worker", "supervisor"]
RESTART_TYPES, KINDS = get_args(Restart), get_args(Kind)

SHUTDOWN_S = 5.0  # default for a worker. Source: supervisor, default shutdown


@frozen
class ChildSpec:
    """Specifies how a supervisor starts, restarts and stops one child.

    Example::

        zc.ChildSpec("counter", Counter, args=(10,), name="counter", restart="transient")

    Args:
        id: Identifies the child, and is unique within its supervisor.
        server: The ``GenServer`` class to start.
        args: The positional arguments for the server's ``init``. Each start gets the same objects, so if the server
            mutates a list, the restarted server sees the change.
        kwargs: The keyword arguments for the server's ``init``.
        name: A local name or a name in a registry, which is registered before ``init`` runs. By default there is none.
        restart: ``"permanent"``, the default, restarts the child after any exit, ``"transient"`` only after an abnormal
            exit, and ``"temporary"`` never.
        shutdown_s: Time between the exit signals ``Shutdown`` and ``Kill``, in seconds. 0 kills the child immediately,
            and None waits without limit. Defaults to 5 for a worker, and to None for a supervisor.
        kind: ``"worker"`` or ``"supervisor"``. By default the class decides.
        significant: If True, the child's exit can stop the supervisor, according to its ``auto_shutdown``. Not allowed
            for a permanent child. Defaults to False.
        start_timeout_s: Time limit for ``init``, in seconds, after which the child is killed and the start fails. The
            default, None, means no limit.
    Raises:
        ConfigError: An argument is invalid.
    """

    id: str
    server: type[GenServer]
    args: tuple[Any, ...] = ()
    kwargs: Mapping[str, Any] = field(default_factory=dict)
    name: str | Via | None = None
    restart: Restart = "permanent"
    shutdown_s: float | Literal["default"] | None = "default"
    kind: Kind | Literal["default"] = "default"
    significant: bool = False
    start_timeout_s: float | None = None

    def __post_init__(self) -> None:
        if not isinstance(self.id, str) or not self.id:
            raise ConfigError(f"child spec: id is a non-empty string, not {self.id!r}")
        if not (isinstance(self.server, type) and issubclass(self.server, GenServer)):
            raise ConfigError(f"child {self.id!r}: server is a GenServer class, not {self.server!r}")
        if not isinstance(self.args, tuple | list) or not isinstance(self.kwargs, Mapping):
            given = f"{outline(self.args)} and {outline(self.kwargs)}"
            raise ConfigError(f"child {self.id!r}: args is a tuple and kwargs a dict, not {given}")
        object.__setattr__(self, "args", tuple(self.args))
        self.server._behaviour_table()  # raises a mistake in the class to the caller, not in the supervisor
        if self.restart not in RESTART_TYPES:
            raise ConfigError(f"child {self.id!r}: restart is one of {RESTART_TYPES}, not {self.restart!r}")
        if self.significant and self.restart == "permanent":
            raise ConfigError(
                f"child {self.id!r}: a permanent child cannot be significant, because it is always restarted"
            )
        if self.kind == "default":
            object.__setattr__(self, "kind", _kind(self.server))
        elif self.kind not in KINDS:
            raise ConfigError(f"child {self.id!r}: kind is one of {KINDS}, not {self.kind!r}")
        if self.shutdown_s == "default":
            object.__setattr__(self, "shutdown_s", None if self.kind == "supervisor" else SHUTDOWN_S)
        elif self.shutdown_s is not None and not is_duration(self.shutdown_s):
            raise ConfigError(f"child {self.id!r}: shutdown_s is None or at least 0, not {self.shutdown_s!r}")
        if self.start_timeout_s is not None and not is_duration(self.start_timeout_s):
            raise ConfigError(f"child {self.id!r}: start_timeout_s is None or at least 0, not {self.start_timeout_s!r}")
        if self.name is not None:
            if not is_name(self.name):
                raise ConfigError(f"child {self.id!r}: name is a non-empty string or a Via, not {self.name!r}")
            check_registrable(self.name)

    @property
    def server_name(self) -> str:
        """The name by which other nodes know the child's class."""
        return wire_name(self.server)


@message(tag="child_spec")
@frozen
class RemoteChildSpec:
    """A ``ChildSpec`` as another node receives it."""

    id: str
    server_name: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    name: str | Via | None
    restart: Restart
    shutdown_s: float | Literal["default"] | None
    kind: Kind | Literal["default"]
    significant: bool
    start_timeout_s: float | None

    def child_spec(self) -> ChildSpec:
        """The specification with the class of this node. Raises ConfigError if the class is not imported."""
        return ChildSpec(
            self.id,
            resolve_server(self.server_name),
            self.args,
            self.kwargs,
            self.name,
            self.restart,
            self.shutdown_s,
            self.kind,
            self.significant,
            self.start_timeout_s,
        )


register_stand_in(ChildSpec, RemoteChildSpec)


@runtime_checkable
class HasChildSpec(Protocol):
    def child_spec(self) -> ChildSpec: ...


Child = ChildSpec | type[GenServer] | tuple[Any, ...] | HasChildSpec


def child_spec(child: Child) -> ChildSpec:
    """The specification of ``child``. Raises ConfigError if ``child`` is none of the accepted forms."""
    if isinstance(child, ChildSpec):  # faster than a case
        return child
    match child:
        case type() if issubclass(child, GenServer):
            return _spec_of(child, ())
        case (type() as server, *arguments) if issubclass(server, GenServer):
            return _spec_of(server, tuple(arguments))
        case HasChildSpec():
            return child.child_spec()
    raise ConfigError(
        f"{child!r} is not a child: give a ChildSpec, a GenServer class, (class, *arguments), "
        "(TaskServer, function, *arguments), or an object with child_spec()"
    )


def _spec_of(server: type[GenServer], arguments: tuple[Any, ...]) -> ChildSpec:
    own = getattr(server, "child_spec", None)
    if own is None:
        return ChildSpec(server.__qualname__, server, arguments)
    spec = own(*arguments)
    if not isinstance(spec, ChildSpec):
        raise ConfigError(f"{server.__qualname__}.child_spec returns a ChildSpec, not {spec!r}")
    return spec


def _kind(server: type[GenServer]) -> Kind:
    return "supervisor" if getattr(server, "is_supervisor", False) else "worker"


def child_specs(children: Iterable[Child]) -> Iterator[ChildSpec]:
    """Yield the specifications of ``children``. Raises ConfigError if two have the same id."""
    if not isinstance(children, Iterable) or isinstance(children, str | type) or hasattr(children, "child_spec"):
        raise ConfigError(f"children are a list, not {children!r}")
    seen: set[str] = set()
    for spec in map(child_spec, children):
        if spec.id in seen:
            raise ConfigError(
                f"child id {spec.id!r} is used twice: give each child of a supervisor its own id, as in "
                f"zc.ChildSpec({spec.id + ' 2'!r}, {spec.server.__qualname__}, args=(...))"
            )
        seen.add(spec.id)
        yield spec


def is_restarted(restart: Restart, reason: object) -> bool:
    """Whether a child with this ``restart`` is restarted after it ended with ``reason``."""
    return restart == "permanent" or (restart == "transient" and not is_expected(reason))
