"""Assembly: puts the features of durable servers together, for a class and for a node.

This is the only durable module that lower layers import, and no other durable module imports it.

A class with ``durable=`` is checked, and gets a ``DurableClass`` as its ``_durable``. That argument is the *kind* of
the class: its name in the store. Servers, supervisors and streams reach durability only through this object. Its
interface is ``Durability``, in otp/server/durability.py, which documents each method. Here each method is passed on to
the feature that implements it.

A node gets a ``WriterProcess``: its state writer, with a process that runs the background work between the commits.

    start ──> read the store's identity ──> migrate the store ──> compare it with the stores of other nodes
      Wake ──────────────> commit, load and query
      SweepRoundDue ─────> poll the store's stage and indexes; sweep the durable servers
      NodeUp, NodeDown ──> compare stores; poll the indexes
    stop ──> commit the last changes ──> close the store

A second process, the *listener*, receives the news of other nodes, because the first one may be waiting for the store.
"""

import re
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, closing
from functools import partial
from typing import Any, ClassVar, get_origin

from zmqcluster.core import STATE_WRITER, Call, current_scheduler, end_callback_keys, new_pair
from zmqcluster.core import self as current_pid
from zmqcluster.durable.alarms import Alarms
from zmqcluster.durable.cleanup.row_sweep import RowSweep
from zmqcluster.durable.cleanup.sweeper import Sweeper, SweepRoundDue
from zmqcluster.durable.commit.committer import Wake
from zmqcluster.durable.indexes.backfill import NodeIndexes
from zmqcluster.durable.indexes.definition import Hints
from zmqcluster.durable.indexes.index import Index, indexes_in, install_indexes
from zmqcluster.durable.jobs.commands import add_durable_methods, is_repair
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.jobs.outcomes import keep_s_of, warn_of_unusable_handler
from zmqcluster.durable.limits.permits import GRANT_METHOD, NodeLimits
from zmqcluster.durable.once.once import call_once
from zmqcluster.durable.rows.collection import CollectionAttribute
from zmqcluster.durable.rows.declarations import changing_code, install_collections
from zmqcluster.durable.server.field_checks import ClassContainer, watch_containers
from zmqcluster.durable.server.lost_starts import may_be_suspect
from zmqcluster.durable.server.other_stores import NAME, OtherStores
from zmqcluster.durable.server.server_state import (
    ServerState,
    begin_to_end,
    handle_info,
    load_state,
    restore_state,
    wait_until_saved,
)
from zmqcluster.durable.server.settled_state import SettledState
from zmqcluster.durable.server.state_machine import SavedEvents, SavedTimers
from zmqcluster.durable.server.store_upgrade import StoreUpgrade
from zmqcluster.durable.state.fields import DurableFields, check_annotations_in_init, claim_kind
from zmqcluster.durable.state.state_writer import LISTENER, NODE_WORKERS, STORE_ADVICE, StateWriter, current_writer
from zmqcluster.durable.workers.waker import WAKERS
from zmqcluster.errors import ConfigError, StateUnreachable
from zmqcluster.native.annotations import Scope, annotations_of, named_by, scope_of
from zmqcluster.native.declarations import declare
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.otp.server.callback_arguments import Alarm
from zmqcluster.otp.server.durability import DurableHandlers, StateReceiver
from zmqcluster.otp.server.handler_calls import OWNS_HANDLERS
from zmqcluster.otp.server.server_classes import DURABLE_SETTINGS, SETTINGS
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.process import receive, register, spawn
from zmqcluster.stores.store import Key, Saved, Store

CLASS_VARIABLE = re.compile(r"(\w+\.)?ClassVar\b")  # matches an annotation that is text

DUPLICATE_ENDED = "duplicate ended"  # message to the listeners of other nodes


def define_class(cls: type[Any], kind: str | None, base: type[Any], local: Scope) -> DurableClass | None:
    """Check a server class that is being defined, and give it the attributes and methods of a durable one.

    Return None if it has no ``kind``. Its Logs and Tables then raise an error when they are used.

    Args:
        base: GenServer.
        local: the names around the definition of the class.
    Raises:
        ConfigError: the class has nothing to save, or its name in the store is missing or taken. Or its ``init``
            annotates an attribute that is not saved.
    """
    hints = _annotations(cls, base, local)
    collections = install_collections(cls, hints, is_durable=kind is not None)
    if kind is None:
        _check_no_durable_parent(cls)
        return None
    claim_kind(kind, cls)
    for each in _own_classes(cls, base):
        declare(each, local, tuple(hints))  # so the classes that its annotations name need no ``@message``
    _remove_indexes(cls, hints)
    check_annotations_in_init(cls, hints.keys() | collections.keys())
    has_state = hints or collections or cls._has_jobs or _has_only_alarms(cls, base)
    if not has_state:
        raise ConfigError(
            f"{cls.__qualname__} is durable and has nothing to save: annotate its state, as in `total: int = 0`"
        )
    has_init = hasattr(cls, "initial") or cls.init is not base.init
    annotated = {name for each in cls.__mro__ for name in annotations_of(each)}
    unannotated = tuple(name for name in _variables(cls, base) if name not in annotated | indexes_in(cls).keys())
    durable = DurableClass(cls, kind, hints, has_init, collections, unannotated)
    watch_containers(cls, unannotated)
    add_durable_methods(cls)
    setattr(cls, GRANT_METHOD.name, GRANT_METHOD)
    keep_s_of(durable)  # raises ConfigError if the setting is invalid
    return durable


def _own_classes(cls: type[Any], base: type[Any]) -> list[type[Any]]:
    """Return ``cls`` and its parents, except ``base`` and the parents of ``base``."""
    return [each for each in cls.__mro__ if each not in base.__mro__]


def _annotations(cls: type[Any], base: type[Any], local: Scope) -> dict[str, tuple[Any, Scope]]:
    """Return the annotations of the class and its parents, each with the scope of its names. ClassVars are omitted."""
    found: dict[str, tuple[Any, Scope]] = {}
    for each in reversed(_own_classes(cls, base)):
        for name, hint in annotations_of(each).items():
            found[name] = hint, scope_of(each, local)
    return {name: (hint, scope) for name, (hint, scope) in found.items() if not _is_class_variable(hint)}


def _is_class_variable(hint: Any) -> bool:
    text = getattr(hint, "__forward_arg__", hint)  # a ForwardRef stands for unknown names
    if isinstance(text, str):
        return CLASS_VARIABLE.match(text) is not None
    return hint is ClassVar or get_origin(hint) is ClassVar


def _check_no_durable_parent(cls: type[Any]) -> None:
    for parent in cls.__mro__[1:]:
        if getattr(parent, "_durable", None) is not None:
            raise ConfigError(
                f"{cls.__qualname__} has a durable parent, and needs a name of its own in the store: "
                f'class {cls.__name__}({parent.__name__}, durable="...")'
            )


def _remove_indexes(cls: type[Any], hints: dict[str, tuple[Any, Scope]]) -> None:
    """Remove the annotations of indexes from ``hints``, because an index is not a saved attribute."""
    for name in indexes_in(cls).keys() & hints.keys():
        hint, scope = hints.pop(name)
        if Index not in named_by(hint, scope):
            raise ConfigError(f"{cls.__qualname__}.{name} is an attribute and an Index: name the index by_{name}")


def _has_only_alarms(cls: type[Any], base: type[Any]) -> bool:
    """Return whether the class handles alarms, and has nothing like ``total = 0``, which may lack its annotation."""
    return cls.handle_info is not base.handle_info and not any(name[0].islower() for name in _variables(cls, base))


def _variables(cls: type[Any], base: type[Any]) -> list[str]:
    """Return the public attributes of a class that are neither methods nor settings."""
    values = {name: value for each in reversed(_own_classes(cls, base)) for name, value in vars(each).items()}
    names = (name for name, each in values.items() if type(each) is ClassContainer or not hasattr(each, "__get__"))
    return [name for name in names if name[0] != "_" and name not in SETTINGS and name not in DURABLE_SETTINGS]


class DurableClass(DurableFields):
    """The fields of one durable class, with the methods of ``Durability``."""

    __slots__ = ()

    def __init__(
        self,
        cls: type[Any],
        kind: str,
        hints: Hints,
        has_init: bool,
        collections: dict[str, CollectionAttribute],
        unannotated: tuple[str, ...],
    ) -> None:
        names = tuple(name for name in hints if name not in collections)
        super().__init__(cls, kind, names, has_init, collections)
        self.unannotated = unannotated
        self.indexes = install_indexes(self, hints)
        self.indexed_names = tuple(dict.fromkeys(name for index in self.indexes for name in index.names))

    # --- the class

    @property
    def attribute_names(self) -> tuple[str, ...]:
        return (*self.names, *self.collections)

    def check_class(self, base: type[Any]) -> None:
        cls = self.cls
        attempts = cls.max_delivery_attempts
        if type(attempts) is not int or attempts < 1:
            raise ConfigError(f"{cls.__qualname__}.max_delivery_attempts is an int of at least 1, not {attempts!r}")
        if cls._has_jobs:
            warn_of_unusable_handler(cls, base)

    def wrap_handlers(self, handlers: DurableHandlers) -> DurableHandlers:
        calls: dict[str, Callable[..., Any]] = {**handlers.calls, "@once": partial(call_once, handlers.calls)}
        return DurableHandlers(calls, handlers.handle_call, handle_info, on_exit=wait_until_saved)

    def is_own_call(self, name: str) -> bool:
        return is_repair(name)

    # --- the life of a server

    load_state = staticmethod(load_state)
    restore_state = staticmethod(restore_state)
    begin_to_end = staticmethod(begin_to_end)

    def on_repeated_start(self, name: str) -> None:
        current_writer().gate.on_repeated_start(Key(self.kind, name))

    def preload(self, name: str, receiver: StateReceiver, run: int) -> None:
        writer = current_writer()
        key = new_pair(Key, self.kind, name)
        writer.gate.load(key, LoadingChild(receiver, run, writer, key, self))

    def is_restoring(self, server: Any) -> bool:
        state: ServerState | None = getattr(server, "_saved", None)
        return state is not None and not state.encoded

    def begin(self, server: Any) -> None:
        server._saved.begin(server)

    def changing_class(self, server: Any) -> AbstractContextManager[None]:
        server._saved.restore_unknown(server)
        self.set_defaults(server)
        return changing_code(server)

    def may_sleep(self, server: Any) -> bool:
        return not server._saved.is_busy and OWNS_HANDLERS not in end_callback_keys(server._saved.pid)

    def has_workers(self) -> bool:
        return self.kind in current_scheduler().node_local.get(WAKERS, {})

    def start_again(self, name: str, *, has_moved: bool) -> None:
        if (workers := current_scheduler().node_local.get(NODE_WORKERS)) is not None:
            workers.start_again(Key(self.kind, name), has_moved=has_moved)

    def leave_stopped(self, name: str) -> None:
        if (workers := current_scheduler().node_local.get(NODE_WORKERS)) is not None:
            workers.leave_stopped(Key(self.kind, name))

    # --- draining a server that moves to another node

    def may_delay_stop(self, server: Any) -> bool:
        state = _state_of(server)
        return state is not None and state.may_delay_stop()

    def set_moving(self, server: Any, is_moving: bool) -> None:
        jobs = _jobs_of(server)
        if jobs is not None:
            jobs.set_moving(is_moving)

    def may_drain_jobs(self, server: Any) -> bool:
        jobs = _jobs_of(server)
        return jobs is None or not any(each.is_draining or each.runs_concurrent_step for each in jobs.attempts.values())

    def runs_jobs(self, server: Any) -> bool:
        jobs = _jobs_of(server)
        return jobs is not None and any(each.is_launched and not each.has_exited for each in jobs.attempts.values())

    def count_result_waiters(self, server: Any) -> int:
        jobs = _jobs_of(server)
        return 0 if jobs is None else jobs.outcomes.count_waiting()

    def waits_for_store(self, server: Any) -> bool:
        state = _state_of(server)
        return state is not None and state.has_unsaved() and bool(state.writer.problem())

    # --- streams

    def stream_state(self, server: Any, stream: str) -> SettledState:
        return SettledState(server._saved, stream)

    # --- state machines

    def timers_of(self, machine: Any) -> SavedTimers:
        state: ServerState = machine._saved
        return state.feature(SavedTimers)

    def events_of(self, machine: Any) -> SavedEvents:
        state: ServerState = machine._saved
        return state.feature(SavedEvents)

    def is_restarting(self, machine: Any) -> bool:
        state: ServerState = machine._saved
        return state.is_restarting

    def admit_timeout(self, machine: Any, name: str) -> Awaitable[bool]:
        return self.timers_of(machine).admit(machine, name)

    def postpone_alarm(self, machine: Any, alarm: Alarm) -> None:
        machine._saved.feature(Alarms).postpone(alarm)

    def release_alarm(self, machine: Any, alarm: Alarm) -> None:
        machine._saved.feature(Alarms).release(alarm)

    def settle(self, machine: Any) -> None:
        machine._saved.settle(machine, None, None)


def _state_of(server: Any) -> ServerState | None:
    """Return the state of a server; None until its load has begun."""
    return getattr(server, "_saved", None)


def _jobs_of(server: Any) -> ServerJobs | None:
    """Return the jobs of a server; None if it has never had one."""
    state = _state_of(server)
    return None if state is None else state.find(ServerJobs)


class LoadingChild:
    """The load of the state of a child that has no process yet. It takes the store's answer, as a future does.

    A state of another version may take several turns to convert, a suspect start commits a mark, and a state that
    cannot be loaded needs a crash report. The receiver then gets None, and the child's own process loads it again.
    """

    __slots__ = ("_asked_s", "_fields", "_key", "_receiver", "_run", "_writer")

    def __init__(self, receiver: StateReceiver, run: int, writer: StateWriter, key: Key, fields: DurableFields) -> None:
        self._receiver = receiver
        self._run = run
        self._writer = writer
        self._key = key
        self._fields = fields
        self._asked_s = writer.now_s()

    def done(self) -> bool:
        return not self._receiver.is_waiting_for(self._run)

    def set_result(self, saved: Saved) -> None:
        has_other_version = saved.state is not None and saved.version != self._fields.version
        needs_process = has_other_version or may_be_suspect(self._fields, self._writer, self._key, saved)
        loaded = None if needs_process else (self._writer, self._key, saved, self._asked_s)
        self._receiver.on_loaded(self._run, loaded)

    def set_exception(self, error: BaseException) -> None:
        if isinstance(error, StateUnreachable):  # no other node could start the child either, so it has not failed
            self._receiver.retry_later(self._load_again)
        else:
            self._receiver.on_loaded(self._run, None)

    def _load_again(self) -> None:
        self._writer.gate.load(self._key, self)


# --- the process of a node's state writer


def start_writer() -> StateWriter:
    """Create the state writer of the running node, and start its process.

    Raises:
        ConfigError: the node has no store.
    """
    store = node().store
    if store is None:
        raise ConfigError(f"a durable server needs a store for its state: {STORE_ADVICE}")
    writer = WriterProcess(store)
    current_scheduler().node_local[STATE_WRITER] = writer
    writer.spawn_process()
    return writer


class WriterProcess(StateWriter):
    """The state writer of a node with all of its features. ``run`` is its process."""

    def __init__(self, store: Store) -> None:
        self._node_indexes = NodeIndexes(self, store)
        super().__init__(store, self._node_indexes, NodeLimits())
        self._sweeper = Sweeper(self, RowSweep(self), self._serve)
        self._upgrade = StoreUpgrade(self)
        self._other_stores = OtherStores(store)
        self._is_telling_of_duplicates = False
        shutdown_plan().finish_checks.append(lambda: not (self.count_work() or self.backlogs))

    def spawn_process(self) -> None:
        self.pid = spawn(self.run)

    async def run(self) -> None:
        """Serve until the node stops. Then commit the last changes of the servers, until all have exited."""
        register(NAME)
        self._sweeper.plan()
        node().monitor_sessions(current_pid(), "all")
        spawn(self._listen)
        try:
            await self._open_store()
            while True:
                message = await receive()
                if isinstance(message, Wake):
                    self._is_woken = False
                    await self._serve()
                elif isinstance(message, SweepRoundDue):
                    self.stages.poll()
                    self._node_indexes.poll()
                    await self._sweeper.run()
                    self._sweeper.plan()
                else:
                    self._on_node_message(message)
        finally:
            with closing(self.orphaned_casts):
                await self.save_last_changes(self._has_awake_servers)
            await self.store.close()

    async def _serve(self) -> None:
        """Send the store the changes, loads and queries that are waiting."""
        if self.has_work:
            if not self._other_stores.own_identity:
                await self._open_store()  # the opening has failed before, and the problem may have been fixed
            await self.save_and_load()

    def _on_node_message(self, message: object) -> None:
        self._other_stores.on_message(message)
        if isinstance(message, NodeUp | NodeDown):
            self._node_indexes.poll()
        # The new node may have run a second instance of any server here. One that starts later loads a newer state.
        if isinstance(message, NodeUp) and self._has_servers() and message.node in node().nodes_without_clients():
            self._sweeper.check_all()

    def _has_awake_servers(self) -> bool:
        return any(servers.count for servers in self._kinds.values())

    def _has_servers(self) -> bool:
        """Whether a durable server is awake on this node, or is starting in a shard."""
        addresses = current_scheduler().addresses
        return self._has_awake_servers() or bool(addresses and addresses.starts)

    # --- opening the store

    async def _open_store(self) -> None:
        """Read the store's identity and compare it with those of other nodes. If that fails, every load fails too."""

        async def identity(requests: list[None]) -> list[str]:
            reads = (self.store.identity, partial(self.stages.update, []), self._upgrade.read_schema)
            identity, *_ = await self.read_all(reads)
            return [str(identity)]

        (found,) = await self.requests.ask(identity, [None])
        if not isinstance(found, Exception):
            await self._upgrade.begin(partial(self._other_stores.compare, found))

    def check_stores(self) -> None:
        self._other_stores.check()
        self._upgrade.check()

    # --- stale servers

    def on_pause(self) -> None:
        """The core calls this when the clock is past ``awake_until_s``: the node was paused, or its checks were."""
        if self._staleness is not None:
            self._staleness.doubt()
            return
        self.trusted_from_s = self.now_s()
        self._sweeper.resume()

    def on_duplicate_ended(self) -> None:
        if self._staleness is not None and not self._is_telling_of_duplicates:
            self._is_telling_of_duplicates = True  # the duplicates that end in this turn share one message
            current_scheduler().loop.call_soon(self._tell_of_duplicates)

    def _tell_of_duplicates(self) -> None:
        self._is_telling_of_duplicates = False
        self._sweeper.check_all()
        self.doubt()
        self._tell_listeners(DUPLICATE_ENDED)

    # --- the listener

    async def _listen(self) -> None:
        """Receive the news of other nodes: a forgotten key, a problem of the store, or the end of a duplicate."""
        register(LISTENER)
        while True:
            match await receive():
                case Call((str(kind), str(name))) as forgetting:
                    spawn(self._end_forgotten, Key(kind, name), forgetting)
                case (str(peer), str(problem)):
                    self.requests.heard.add(peer, problem)
                case news if news == DUPLICATE_ENDED and self._staleness is not None:
                    self.doubt()
                    self._sweeper.check_all()

    async def _end_forgotten(self, key: Key, forgetting: Call) -> None:
        await self.end_if_stale(key)
        forgetting.reply(None)
