"""The attributes that a server would have after loading its state, without starting it: no ``init`` or handler runs.

Defaults and ``code_change`` apply. They run as a *dry run*, in a process of their own that commits nothing, so the
alarms, rows, letters and jobs of a ``code_change`` are left to the server's real start.
"""

import asyncio
from collections.abc import Sequence
from datetime import date
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from zmqcluster.core import CommitTracker, dictionary
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.rows.declarations import changing_code
from zmqcluster.durable.state.fields import convert
from zmqcluster.durable.state.saved_state import DRY_RUN, SavedState
from zmqcluster.durable.state.state_format import NOTES, decode_entries, split_entries
from zmqcluster.errors import DecodeError, ProcessExit, ServerExited
from zmqcluster.native.codec import decode_stored
from zmqcluster.native.notes import Undecoded
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.store import Key, Saved

Attributes = dict[str, Any]
CODE_CHANGE_S = 15.0  # for one state


class DryState(SavedState):
    """The state of a server in a dry run. It has no process of its own, and saves nothing."""

    __slots__ = ()

    def __init__(self, fields: Any, key: Key, writer: Committer) -> None:
        CommitTracker.__init__(self, fields, key, writer)
        self._agenda = self._end_error = None

    async def save_now(self, server: Any) -> None:
        """Save nothing."""

    async def is_current(self) -> bool:
        return True


async def read_attributes(fields: Any, writer: Committer, states: Sequence[tuple[str, Saved]]) -> list[Attributes]:
    """Return the attributes of each state, with those that the class does not know, and without Logs and Tables.

    Raises:
        Exception: a state cannot be decoded, or ``code_change`` raises or hangs. The error's last note names its key.
    """
    if (plain := _plain_states(fields, states)) is not None:
        return plain
    found = [_as_saved(fields, name, saved) for name, saved in states]
    if None not in found:
        return found  # type: ignore[return-value]
    done: asyncio.Future[list[Attributes]] = asyncio.get_running_loop().create_future()
    spawn(_run_dry, fields, writer, list(zip(states, found, strict=True)), done)
    return await done


def _plain_states(fields: Any, states: Sequence[tuple[str, Saved]]) -> list[Attributes] | None:
    """Decode the states directly, which works on nearly every page.

    Return None if one has an older version, lacks an attribute, or needs the notes on its values' classes.
    """
    version = fields.version
    names = fields.names_set
    try:
        found: list[Any] = [decode_stored(saved.state or b"") for _, saved in states if saved.version >= version]
    except DecodeError:
        return None  # it is raised again with the key, or belongs to an attribute that the class does not know
    plain = [each for each in found if type(each) is dict and NOTES not in each and each.keys() >= names]
    if len(plain) < len(states):
        return None
    return [each if len(each) == len(names) else _without_internal(each) for each in plain]


def _as_saved(fields: Any, name: str, saved: Saved) -> Attributes | None:
    """Return the attributes of a state, or None if they need a dry run: a ``code_change`` or a default factory."""
    if saved.version < fields.version:
        return None
    try:
        entries = decode_entries(saved.state or b"")
        if Undecoded not in map(type, entries.values()) and entries.keys() >= fields.names_set:
            return _without_internal(entries)
        if not fields.factories.keys() <= entries.keys():
            return None
        server = SimpleNamespace()
        return _without_internal(fields.load(server, saved.state, name)) | vars(server)
    except Exception as error:
        error.add_note(f"in the saved state of {fields.kind} {name!r}")
        raise


async def _run_dry(
    fields: Any,
    writer: Committer,
    states: list[tuple[tuple[str, Saved], Attributes | None]],
    done: asyncio.Future[list[Attributes]],
) -> None:
    """Convert the states whose attributes are not known yet, and give all attributes to ``done``."""
    try:
        found = [await _converted(fields, writer, *state) if known is None else known for state, known in states]
        if not done.done():
            done.set_result(found)
    except Exception as error:
        if not done.done():
            done.set_exception(error)
    finally:
        done.cancel()  # if the node stops


async def _converted(fields: Any, writer: Committer, name: str, saved: Saved) -> Attributes:
    """Load a state into a server that is never started, run its ``code_change``, and return its attributes."""
    server = object.__new__(fields.cls)
    dictionary()[DRY_RUN] = server  # the functions that ``code_change`` calls find the server there
    state = DryState(fields, Key(fields.kind, name), writer)
    server._attach_saved(state)
    attributes = vars(server)
    try:
        state.extra_fields = fields.load(server, saved.state, name)
        drawn = _drawn_defaults(fields, attributes, saved) if fields.factories else {}
        if saved.version < fields.version:
            await _convert(server, state, saved.version)
    except Exception as error:
        error.add_note(f"in the saved state of {fields.kind} {name!r}")
        raise
    finally:
        if state._agenda is not None:
            state._agenda.on_exit()
    attributes.update({each: None for each, default in drawn.items() if attributes.get(each) is default})
    own = {each: attributes[each] for each in fields.names if each in attributes}
    return _without_internal(state.extra_fields) | own


async def _convert(server: Any, state: DryState, old_version: int) -> None:
    try:
        async with asyncio.timeout(CODE_CHANGE_S):
            await convert(server, state.extra_fields, old_version, changing_code(server))
    except ProcessExit as end:  # as when a linked task crashes
        raise ServerExited("code_change", end.reason) from None


def _drawn_defaults(fields: Any, attributes: Attributes, saved: Saved) -> Attributes:
    """Return the indexed defaults that differ at each load, such as a time. Until one is saved, it counts as None."""
    missing = (fields.factories.keys() & fields.indexed_names) - split_entries(saved.state or b"").keys()
    made = {name: attributes[name] for name in sorted(missing)}
    return {n: value for n, value in made.items() if isinstance(value, date | UUID) or value != fields.factories[n]()}


def _without_internal(entries: Attributes) -> Attributes:
    return {name: value for name, value in entries.items() if "." not in name and type(value) is not Undecoded}
