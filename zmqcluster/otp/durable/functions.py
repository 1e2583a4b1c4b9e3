"""Functions for durable servers, and for their saved states."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any, cast

from zmqcluster.core import current_scheduler, dictionary
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable.own_state import own_state
from zmqcluster.otp.durable.saved_rows import saved_collections
from zmqcluster.otp.durable.state_entries import is_placeholder
from zmqcluster.otp.durable.state_format import decode_state
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key

__all__ = ["OWN_KEY", "own_key", "saved", "states"]

OWN_KEY = "zmqcluster.own_key"  # in the dictionary of a process that runs beside a durable server


def own_key() -> str:
    """Return the key of the running durable server: ``"aisha"`` in the worker that others call as ``donors["aisha"]``.

    Its state is saved under this key. Outside of ``Workers`` it is the id of the child of a cluster supervisor, or the
    name with which the server was started.
    """
    is_server = current_scheduler().server_of(current_pid()) is not None
    key: Key | None = None if is_server else dictionary().get(OWN_KEY)
    return own_state("own_key()").key if key is None else key.name


async def saved() -> None:
    """Wait until the store has this server's state: its changes are committed, and no other instance has a later one.

    Await it before a side effect, or a read that must not be stale. A stale instance exits here.

    Raises:
        UsageError: the method was called with ``once``, whose change is committed together with its reply. Use
            ``after_commit`` there.
    """
    await own_state("saved()").save_now(current_scheduler().server_of(current_pid()))


async def states(kind: str, after: str = "") -> AsyncIterator[tuple[str, dict[str, Any]]]:
    """Iterate over the saved states of a kind, by name: ``async for name, state in zc.states("donors")``.

    A Log or a Table in a state is a read-only view, which loads its rows only when you read them.

    Raises:
        ConfigError: this node has no store. OSError: the store is unreachable.
    """
    if not isinstance(kind, str):
        raise ConfigError(f"states() takes the name that a class has as durable=, not {kind!r}")
    store = current_writer().store
    async for name, found in store.states(kind, after):
        assert found.state is not None
        if not is_placeholder(found.state):
            entries = decode_state(found.state)
            fields = {field: value for field, value in entries.items() if "." not in field}
            yield name, fields | saved_collections(cast("RowStore", store), Key(kind, name), entries)
