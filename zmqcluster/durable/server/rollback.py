"""The rollback of a call that has changed the state of a durable server, and is then refused.

The server returns to its last settled state, whose encoding the core keeps to detect changes. A call therefore pays
nothing for the rollback until it is refused. A feature that changes something only in memory registers a function that
undoes the change with ``on_rollback``.

The rollback cannot repair attributes that are not saved. So a worker that has some then *restarts*, and ``init``
derives them from the saved state again:

    refusal ──> rollback ──> ``terminate`` ──> the unsaved attributes are deleted ──> ``init``

The worker keeps its process, and with it its pid, its name, its mailbox and its jobs. So no message can miss it.

The rollback alone must do if the worker has something that ``init`` would set up a second time, or that may depend on
an unsaved attribute, such as a subscription, a task or a deferred reply. The same holds for a server outside of
``Workers``, whose ``init`` may take arguments.

A server that keeps running needs its *kept objects* restored in place: those to which a task or another attribute may
refer.

    self.carts ──> {"ada": cart, "bob": cart}        kept: the dict, because it is the value of a field,
    self._open ────────────^                               and the first cart, because it has a second reference

A rollback decodes the saved state, which creates new objects. It then moves their contents into the kept objects.
Otherwise a later change through ``self._open`` would be confirmed, and never saved. The places of the objects are
recorded before the call, which may move, replace or remove them.
"""

import sys
from collections import deque
from contextlib import suppress
from functools import lru_cache
from itertools import chain
from types import MemberDescriptorType, SimpleNamespace
from typing import Any, NamedTuple

from zmqcluster.cluster.replica_keys import REGISTRIES
from zmqcluster.core import (
    STATE_WRITER,
    Call,
    UndroppableMessage,
    current_scheduler,
    encode,
    end_callback_keys,
    shared_parts,
)
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_writer import NODE_WORKERS
from zmqcluster.errors import ClusterError, UsageError
from zmqcluster.exits import Crashed
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_shapes import has_fields
from zmqcluster.otp.server.callbacks import maybe_await
from zmqcluster.otp.server.server_classes import attributes_of, set_attributes
from zmqcluster.otp.server.start import VIA
from zmqcluster.otp.streams.source import has_open_streams
from zmqcluster.runtime.introspection import ids_used_by_tasks

REPLY_WITHDRAWN = "this call has run, but its reply was given by another call, which was then refused and rolled back"

ROLLED_BACK = Crashed("Refusal", "a refused call has changed the saved state", "")

CLASSES_MAX = 1024
COLLECTIONS = (dict, list, tuple, deque, set, frozenset, frozendict)

Parts = dict[int | str, Any]  # by position, or by the name of the attribute


def roll_back(state: SavedState, server: Any) -> bool:
    """Restore the fields and the extra fields, and drop the rows, letters and jobs of the running call.

    Return whether there was anything to undo.
    """
    with suppress(ClusterError):  # the call has left a state that cannot be saved
        if not state.has_changed(server):
            return False
    kept_objects = state.kept_objects or {}
    saved = SimpleNamespace()
    # The extra fields are a new dict, by which expiry notices that its plan is void.
    state.replace_extra_fields(server._durable.load(saved, state.encoded))
    attributes = vars(server)
    for name, value in vars(saved).items():
        if name in kept_objects:
            attributes[name] = restored(kept_objects[name], value)
        elif name not in attributes or encoding_or_id(attributes[name]) != encode(value):
            attributes[name] = value
    if state.rows is not None:
        state.rows.discard()
    while state.undo_log:
        undo = state.undo_log.pop()
        undo()
    jobs = state.find(ServerJobs)
    if jobs is not None:
        _drop_new_attempts(jobs)
    state.agenda.plan()
    state.fail_withheld(UsageError(REPLY_WITHDRAWN))
    return True


def _drop_new_attempts(jobs: ServerJobs) -> None:
    """Stop the attempts of the jobs that the refused call has started."""
    for job_id, attempt in list(jobs.attempts.items()):
        if not attempt.is_launched and not jobs.is_current(job_id, attempt.number):
            jobs.attempts.pop(job_id).stop()


# --- the restart


class RestartDue(UndroppableMessage):
    """Message of a worker to itself, which it handles before any other."""


def should_restart(state: SavedState, server: Any, refused: Call | None) -> bool:
    """Return whether a server that was rolled back has unsaved attributes, and a restart does no harm."""
    if attributes_of(server).keys() <= state.fields.names_set:
        return False
    workers = current_scheduler().node_local.get(NODE_WORKERS)
    if workers is None or not workers.is_worker(state.store_key, state.pid) or _has_ties(state):
        return False
    if state.kept_objects is not None and id(server) in ids_used_by_tasks():
        return False
    jobs = state.find(ServerJobs)
    waiting_count = 0 if jobs is None else jobs.outcomes.count_waiting()  # the job's end answers these callers
    return not has_open_streams(state.pid) and state.count_owed_replies(refused) <= waiting_count


def _has_ties(state: SavedState) -> bool:
    """Return whether the program has given the process a timer, a name, a monitor, a link, or an entry anywhere."""
    process = current_scheduler().describe(state.pid)
    if process is None or state.has_set_timer or process["names"] or process["aliases"] or process["monitors"]:
        return True
    if not {process["parent"], state.writer.pid}.issuperset(process["links"]):
        return True
    own_names = (VIA, REGISTRIES[state.store_key.kind])
    return any(key not in own_names and not str(key).startswith(STATE_WRITER) for key in end_callback_keys(state.pid))


async def take_down(state: SavedState, server: Any) -> None:
    """End what ``init`` has set up. What ``terminate`` changes is not saved: it may come from the refused call."""
    state.pause_settling()
    await maybe_await(server.terminate(ROLLED_BACK))
    roll_back(state, server)
    state.resume_settling()
    set_attributes(server, {name: value for name, value in vars(server).items() if name in state.fields.names_set})


# --- kept objects


class KeptObject(NamedTuple):
    """An object, not copied, and the kept objects within it."""

    value: Any
    parts: Parts


def keep_fields(server: Any) -> dict[str, KeptObject]:
    """Return the objects in the fields of a server. Each field must have a value."""
    kept = {}
    for name in server._durable.names:
        value = vars(server)[name]
        shared_ids = shared_parts([value])  # in a list, the value itself counts as shared
        kept[name] = _keep(value, shared_ids - {id(value)})
    return kept


def restored(kept: KeptObject, saved: Any) -> Any:
    """Return the kept object with the contents of ``saved``, which is its decoded copy; or else that copy."""
    target = kept.value
    if not kept.parts and _is_same(target, saved):
        return target
    if type(target) is not type(saved):
        return saved
    parts = _parts_of(saved)
    for key, part in kept.parts.items():
        if key in parts:
            parts[key] = restored(part, parts[key])
    if isinstance(target, tuple | frozenset | frozendict):
        return target if _is_same(target, saved) else _rebuilt(saved, parts)
    _refill(target, saved, parts)
    return target if _has_parts(target) or _is_same(target, saved) else saved


def encoding_or_id(value: object) -> bytes | int:
    """Return something to compare an attribute by. Until it returns, a handler may keep any value in an attribute."""
    try:
        return encode(value)
    except ClusterError:
        return id(value)


def _is_same(value: object, saved: object) -> bool:
    return encoding_or_id(value) == encode(saved)


def _is_encodable(value: object) -> bool:
    return isinstance(encoding_or_id(value), bytes)


def _has_parts(value: object) -> bool:
    """Return whether a value is saved as its parts. A class with its own ``encode`` may save anything."""
    return isinstance(value, COLLECTIONS) or has_fields(type(value)) or is_model(type(value))


def _keep(value: Any, shared_ids: set[int]) -> KeptObject:
    if not shared_ids or not _has_parts(value):
        return KeptObject(value, {})
    parts: Parts = {}
    for key, part in _parts_of(value).items():
        # The extra state of a record is not saved if it cannot be encoded, so a rollback must not change its contents.
        if id(part) in shared_ids and (isinstance(key, int) or _is_encodable(part)):
            shared_ids.remove(id(part))  # a field that is not saved may refer back to this part
            parts[key] = _keep(part, shared_ids)
            shared_ids.add(id(part))
    return KeptObject(value, parts)


def _parts_of(value: Any) -> Parts:
    """A copy of a key or of a set's member may be unequal to the original, so these have positions too."""
    if isinstance(value, dict | frozendict):
        return dict(enumerate(chain.from_iterable(value.items())))
    if isinstance(value, set | frozenset):
        return dict(enumerate(sorted(value, key=encode)))
    if isinstance(value, COLLECTIONS):
        return dict(enumerate(value))
    attributes: Parts = dict(getattr(value, "__dict__", ()))
    for name, slot in _slots_of(value.__class__).items():
        with suppress(AttributeError):  # the slot is not set
            attributes[name] = slot.__get__(value)
    return attributes


@lru_cache(CLASSES_MAX)
def _slots_of(cls: type[Any]) -> dict[int | str, MemberDescriptorType]:
    members = chain.from_iterable(vars(each).items() for each in reversed(cls.__mro__))
    return {name: slot for name, slot in members if isinstance(slot, MemberDescriptorType) and name != "__dict__"}


def _rebuilt(saved: Any, parts: Parts) -> Any:
    """Return a frozen collection of these parts. Nothing else refers to the old one, or all its parts were kept."""
    if isinstance(saved, frozendict):
        items = list(parts.values())
        return frozendict(zip(items[::2], items[1::2], strict=True))
    base: Any = tuple if isinstance(saved, tuple) else frozenset
    return base.__new__(type(saved), parts.values())


def _refill(target: Any, saved: Any, parts: Parts) -> None:
    """Give an object the contents of another one of its class, as far as they are accessible."""
    items = list(parts.values())
    if isinstance(target, dict):
        target.clear()
        for key, item in zip(items[::2], items[1::2], strict=True):
            target[key] = item
    elif isinstance(target, set):
        target.clear()
        target.update(items)
    elif isinstance(target, list | deque):
        target.clear()
        target.extend(items)
    elif isinstance(target, bytearray):
        target[:] = saved
    elif type(target) is getattr(sys.modules.get("numpy"), "ndarray", None):
        if (target.shape, target.dtype) == (saved.shape, saved.dtype) and target.flags.writeable:
            target[...] = saved
    else:
        _set_attributes(target, parts)


def _set_attributes(target: Any, attributes: Parts) -> None:
    """Bypass ``__setattr__``, which may validate or refuse. What cannot be saved, such as a lock, stays."""
    slots = _slots_of(target.__class__)
    for name, value in _parts_of(target).items():
        if name not in attributes and _is_encodable(value):
            if name in slots:
                slots[name].__delete__(target)
            else:
                del vars(target)[name]
    for name, value in attributes.items():
        if name in slots:
            with suppress(AttributeError):  # a read-only member of an extension type
                slots[name].__set__(target, value)
        else:
            vars(target)[name] = value
