"""Functions for durable servers, and for their saved states."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from typing import Any
from uuid import uuid4

from zmqcluster import _core
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.otp.durable.keeper import current_keeper
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_format import decode_state
from zmqcluster.stores.store import Change, Key

__all__ = ["cancel_alarm", "forget", "own_key", "saved", "set_alarm", "states"]


def own_key() -> str:
    """Return the key of the running durable server: ``"aisha"`` in the worker that others call as ``donors["aisha"]``.

    Its state is saved under this key. Outside of ``Workers`` it is the id of the child of a cluster supervisor, or the
    name with which the server was started.
    """
    return _own_state("own_key()").key


def set_alarm(name: str, after_s: float) -> None:
    """Let the running server get ``Alarm(name)`` in ``handle_info`` after this time, wherever it runs then.

    A worker of ``Workers`` that sleeps is started for it, at most 5 s late. An alarm of the same name is moved. If the
    server ends while it handles the alarm, the next copy gets it again.

    Raises:
        ConfigError: ``after_s`` is no number. If it is negative, the alarm rings at once.
    """
    state = _own_state("set_alarm()")
    if not isinstance(after_s, int | float) or isinstance(after_s, bool) or math.isnan(after_s):
        raise ConfigError(f"an alarm rings after a number of seconds, not {after_s!r}")
    state.set_alarm(name, current_keeper().unix_ms_after(after_s))


def cancel_alarm(name: str) -> None:
    """Cancel an alarm of the running server, if there is one."""
    _own_state("cancel_alarm()").set_alarm(name, None)


async def saved() -> None:
    """Return when what this server has changed is saved: await it before a message that others must not see earlier.

    If the store refuses the change, the server ends here.

    Raises:
        UsageError: the method runs for a call that counts once, whose change is saved together with its reply.
    """
    await _own_state("saved()").save_now(_core.current_scheduler().server_of(_core.self()))


def _own_state(function: str) -> SavedState:
    server = _core.current_scheduler().server_of(_core.self())
    if server is None or server._durable is None:
        raise UsageError(f"{function} is for the handlers of a durable server")
    state: SavedState = server._saved
    return state


async def states(kind: str, after: str = "") -> AsyncIterator[tuple[str, dict[str, Any]]]:
    """Iterate over the saved states of a kind, by name: ``async for name, state in zc.states("donors")``.

    Raises:
        ConfigError: this node has no store. OSError: it cannot be reached.
    """
    async for name, found in current_keeper().store.states(kind, after):
        assert found.state is not None
        state = decode_state(found.state)
        yield name, {field: value for field, value in state.items() if "." not in field}


async def forget(kind: str, name: str) -> bool:
    """Delete the saved state of a server; return whether there was one. A copy that runs ends within seconds.

    Raises:
        ConfigError: this node has no store. OSError: it cannot be reached; the state may be deleted.
    """
    store, key = current_keeper().store, Key(kind, name)
    (found,) = await store.load([key])
    if found.state is None:
        return False
    await store.save([Change(key, f"forget {uuid4()}", found.revision, found.version, None)])
    return True
