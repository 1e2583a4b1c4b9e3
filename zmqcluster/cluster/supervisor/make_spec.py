"""Validation of the arguments of ``ClusterSupervisor.ensure``, which become a ReplicatedChildSpec."""

from collections.abc import Mapping
from typing import Any

from zmqcluster.cluster.supervisor.protocol.child_record import ReplicatedChildSpec
from zmqcluster.core import encode
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Via, check_registrable, is_name
from zmqcluster.native.wire_names import wire_name
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.process import is_duration

NUMBER_MAX = 1 << 53  # larger numbers in a spec are clamped to this, which is effectively unlimited


def checked_id(child_id: object) -> str:
    """Return ``child_id`` as a plain str."""
    if type(child_id) is str and child_id and child_id.isascii():
        return child_id
    if not isinstance(child_id, str) or not child_id:
        raise ConfigError(f"a child is named by a non-empty string, not {child_id!r}")
    encode(child_id)  # a str that cannot be sent would crash the replica, and end all its children
    return str.__str__(child_id)


def make_spec(
    child_id: str,
    server: type[GenServer],
    args: tuple[Any, ...],
    kwargs: Mapping[str, Any] | None = None,
    name: Via | str | None = None,
    restart: Any = "permanent",
    shutdown_s: float = 5.0,
    max_restarts: int = 3,
    max_seconds: float = 5.0,
) -> ReplicatedChildSpec:
    """Return the spec for these arguments of ``ClusterSupervisor.ensure``, which has the same defaults."""
    settings = _last_settings.get(server) if isinstance(server, type) else None
    if settings is None or not settings.are(restart, shutdown_s, max_restarts, max_seconds):
        settings = ChildSettings(child_id, server, restart, shutdown_s, max_restarts, max_seconds)
        _last_settings[server] = settings
    if name is not None and not is_name(name):
        raise ConfigError(f"child {child_id!r}: name is a non-empty string or a Via, not {name!r}")
    check_registrable(name)
    if kwargs is not None and not isinstance(kwargs, Mapping):
        raise ConfigError(f"child {child_id!r}: kwargs is a dict, not {kwargs!r}")
    return ReplicatedChildSpec(
        settings.server_name,
        args,
        None if kwargs is None else dict(kwargs),
        name,
        restart,
        settings.shutdown_ms,
        settings.max_restarts,
        settings.max_restarts_ms,
    )


class ChildSettings:
    """The last options of ``ensure`` for a server class. They are validated when they change, not at each call."""

    __slots__ = ("_given", "max_restarts", "max_restarts_ms", "server_name", "shutdown_ms")

    def __init__(
        self,
        child_id: str,
        server: type[GenServer],
        restart: Any,
        shutdown_s: float,
        max_restarts: int,
        max_seconds: float,
    ) -> None:
        ChildSpec(child_id, server, restart=restart, shutdown_s=shutdown_s)
        if not is_duration(shutdown_s):
            raise ConfigError(f"child {child_id!r}: shutdown_s is at least 0, not {shutdown_s!r}")
        if type(max_restarts) is not int or max_restarts < 0:
            raise ConfigError(f"child {child_id!r}: max_restarts is an int of at least 0, not {max_restarts!r}")
        if not is_duration(max_seconds) or max_seconds == 0:
            raise ConfigError(f"child {child_id!r}: max_seconds is more than 0, not {max_seconds!r}")
        self._given = (restart, shutdown_s, max_restarts, max_seconds)
        self.server_name = wire_name(server)
        self.shutdown_ms = round(min(shutdown_s * 1000, NUMBER_MAX))
        self.max_restarts = min(max_restarts, NUMBER_MAX)
        self.max_restarts_ms = max(1, round(min(max_seconds * 1000, NUMBER_MAX)))  # in 0 ms no restart would count

    def are(self, restart: Any, shutdown_s: Any, max_restarts: Any, max_seconds: Any) -> bool:
        """Whether these are the same objects: True equals 1, but is not a valid number of seconds."""
        given = self._given
        return given[0] is restart and given[1] is shutdown_s and given[2] is max_restarts and given[3] is max_seconds


_last_settings: dict[type[GenServer], ChildSettings] = {}
