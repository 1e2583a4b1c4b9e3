"""Start of one worker of a shard. Its process exists at once, so messages wait in its mailbox while its state loads."""

from __future__ import annotations

from typing import Any, NoReturn, Protocol

from zmqcluster.errors import StartFailed, StateUnreachable
from zmqcluster.exits import Superseded
from zmqcluster.ids import Pid
from zmqcluster.otp.server.start import ServerStart
from zmqcluster.protocol.restart_policy import IGNORED
from zmqcluster.runtime.remote.remote_errors import portable_reason
from zmqcluster.runtime.scheduler_hooks import reason_of

__all__ = ["WorkerStart"]


class Owner(Protocol):
    """See ``LocalShards``."""

    def on_started(self, key: str, pid: Pid) -> None: ...

    def on_not_started(self, key: str, pid: Pid, is_unreachable: bool) -> bool: ...


class WorkerStart(ServerStart):
    """It has no promise: the calls in the mailbox get the error of a failed start."""

    __slots__ = ("_is_unreachable", "_key", "_owner")

    def __init__(self, owner: Owner, server: type[Any], key: str) -> None:
        ServerStart.__init__(self, object.__new__(server), (), {}, None, None, None, key)
        self._owner = owner
        self._key = key
        self._is_unreachable = False

    def _has_started(self) -> None:
        ServerStart._has_started(self)
        self._owner.on_started(self._key, self.server._saved.pid)

    def _end_with_error(self, error: BaseException, cause: str | None = None) -> NoReturn:
        if cause is not None and isinstance(error, StateUnreachable):  # of its own state: it has not failed
            self._is_unreachable = True
            self._end(reason_of(error), error)
        ServerStart._end_with_error(self, error, cause)

    def on_end(self, pid: Pid, reason: object) -> StartFailed | None:
        """The process has ended before its ``init`` returned. Return the error for its callers; None: they retry."""
        if not self._owner.on_not_started(self._key, pid, self._is_unreachable) or isinstance(reason, Superseded):
            return None
        return StartFailed(type(self.server).__name__, IGNORED if self.is_ignored else portable_reason(reason))
