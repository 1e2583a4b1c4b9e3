"""The module paths that travel between nodes, or are stored, are frozen.

A class is named ``module:qualname`` on the wire and in a store, so to move or rename one changes the format: a node of
another release could not start the child, and a resumed job would not catch its saved error. Leave such a class where
it is, or add its module to ``RELEASED_PATHS``. The tags of messages are frozen in wire_v1_messages.txt.
"""

import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.native.wire_samples import message_lines
from zmqcluster.durable.jobs.saved_errors import find_class
from zmqcluster.durable.limits.limit import _server_class
from zmqcluster.native.message_types import MESSAGE_TYPES_BY_TAG
from zmqcluster.native.wire_names import wire_name
from zmqcluster.network.transport.memory.pipe import Pipe
from zmqcluster.otp.child_spec import child_spec
from zmqcluster.otp.server.server_classes import resolve_server
from zmqcluster.runtime.remote.exported_functions import _exported, exported_function, function_name
from zmqcluster.testing import SimulatedStore, Simulation

# The servers that the package itself starts on other nodes. A limit has a class of its own, here that of "printers".
OWN_SERVERS = {
    "zmqcluster.cluster.limits.handle:Limit(printers)",
    "zmqcluster.cluster.workers.shards.shard:Shard",
    "zmqcluster.otp.task_supervisor:TaskServer",
}
# The children that a program can start on another node: with start_on, ensure, or start_child of a supervisor there.
CHILDREN = {
    "zmqcluster.cluster.groups.handle:GroupsServer": zc.Groups("rooms"),
    "zmqcluster.cluster.groups.presence:PresenceServer": zc.Presence("rooms"),
    "zmqcluster.cluster.registry.server:RegistryServer": zc.ClusterRegistry("names"),
    "zmqcluster.cluster.strong_registry.server:StrongRegistryServer": zc.StrongRegistry("names", voters=["a@host"]),
    "zmqcluster.otp.agent:Agent": zc.Agent,
    "zmqcluster.otp.dynamic_supervisor:DynamicSupervisor": zc.DynamicSupervisor,
    "zmqcluster.otp.supervisor:Supervisor": zc.Supervisor,
    "zmqcluster.otp.task_supervisor:TaskSupervisor": zc.TaskSupervisor,
}
# What programs import from the demo and from the chaos command, and then send or store.
EXAMPLES = {
    "zmqcluster.chaos.counters:Counter",
    "zmqcluster.demo.finance:Donation",
    "zmqcluster.demo.finance:DonationWorker",
    "zmqcluster.demo.finance:Fund",
}
# A step's error is saved, and a refusal is sent, with the names of its class and of all its bases.
PUBLIC_ERRORS = """
    AlreadyRegistered AlreadyReplied AlreadyRunning AlreadyStarted AlreadyTracked BadPosition CallRefused
    CallTimeout CallbackFailed CallingSelf ChildPresent ClusterError CommitTooLarge ConfigError ConnectionFailed
    CookieFileError DatagramRefused DecodeError EncodeError EtcdUnavailable FrameTooLarge InboxFull IndexNotReady
    InternalError JobCancelled JobFailed LinkBusy LocalProtocolError LogReplaced LogTrimmed MailboxFull
    MailboxOverloaded MaxChildren NameInUse NameTimeout NoChild NoConnectionError NoMember NoMeta NoProcessError
    NoQuorum NoSuchJob NoSuchMethod NotExported NotHeld NotInProcess NotRegistered NotSaved NotTracked Overloaded
    PositionError ProcessError ProgramExited ProtocolError Refusal RegistrationError RemoteBusy RemoteError
    RemoteExit RemoteProtocolError RequestFailed RestartsExceeded ServerExited SeveralNodes StartFailed
    StateNotEncodable StateTooLarge StateTooNew StateUnreachable StoreTimeout SupervisionError TooManyCallbacks
    EnqueueError KeyReused TooManyJobs UnsendableReply UsageError VotersDiffer
"""
ERRORS = {
    *(f"zmqcluster.errors:{name}" for name in PUBLIC_ERRORS.split()),
    "zmqcluster.bus.awaits:MissingAwait",
    "zmqcluster.cluster.workers.job_calls:NotHosted",
    "zmqcluster.cluster.workers.mail.transactional.pending_letter:OtherDatabase",
    "zmqcluster.cluster.workers.via:LayoutChanged",
    "zmqcluster.etcd.transactions:EtcdRefusal",
    "zmqcluster.etcd.transactions:EtcdUnanswered",
    "zmqcluster.etcd.transactions:WatchEnded",
    "zmqcluster.native.error_copies:RefusedCopy",
    "zmqcluster.native.error_copies:ServiceRefusal",
    "zmqcluster.native.error_copies:CallWithdrawn",
    "zmqcluster.native.error_copies:NoRoom",
    "zmqcluster.program.lifespan:NoLifespan",
    "zmqcluster.stores.sql_store:MayNotMigrate",
    "zmqcluster.stores.sql_store:NotMigrated",
}
# These only look like paths: each function has its name in ``@remote(name=...)``, so it may move.
FUNCTIONS = {
    "zmqcluster.indexes:count",
    "zmqcluster.indexes:declared",
    "zmqcluster.indexes:read",
    "zmqcluster.indexes:rewrite",
    "zmqcluster.jobs:page",
    "zmqcluster.keyring",
    "zmqcluster.letters:pause_inbox",
    "zmqcluster.start",
    "zmqcluster.workers:announce_forget",
    "zmqcluster.workers:call_job",
    "zmqcluster.workers:logs_of",
    "zmqcluster.workers:presence",
    "zmqcluster.workers:runs_limit",
    "zmqcluster.workers:start_for_call",
    "zmqcluster.workers:start_for_client",
    "zmqcluster.workers:work_if_stopping",
}


@pytest.fixture(scope="module", autouse=True)
def whole_package() -> None:
    message_lines()  # imports all modules but those of the demo
    import zmqcluster.demo.finance  # noqa: F401


def is_ours(defined: Any) -> bool:
    return defined.__module__.startswith("zmqcluster.")


def subclasses(cls: type) -> Iterator[type]:
    yield cls
    for each in cls.__subclasses__():
        yield from subclasses(each)


@pytest.mark.always
def test_each_server_is_found_by_its_path_and_sent_with_it() -> None:
    _server_class("printers")
    for path in OWN_SERVERS:
        assert wire_name(resolve_server(path)) == path
    for path, child in CHILDREN.items():
        spec = child_spec(child)
        assert (spec.server_name, resolve_server(path)) == (path, spec.server)


def test_each_error_and_example_is_found_by_its_path() -> None:
    found = {path: find_class(*path.split(":")) for path in ERRORS | EXAMPLES}
    assert [path for path, cls in found.items() if cls is None or wire_name(cls) != path] == []


def test_the_chaos_run_of_another_release_finds_its_programs() -> None:
    """With ``--upgrade-to``, it runs these modules in our interpreter."""
    assert find_spec("zmqcluster.chaos.node_program") and find_spec("zmqcluster.chaos.accounts")


def test_each_error_of_the_package_is_pinned() -> None:
    """Copies of errors are subclasses that no module has. The errors of the test kit never leave a test."""
    defined = [each for each in subclasses(zc.ClusterError) if find_class(each.__module__, each.__qualname__) is each]
    paths = {wire_name(each) for each in defined if is_ours(each)}
    assert {path for path in paths - ERRORS if not path.startswith("zmqcluster.testing.")} == set()


def test_each_remote_function_is_found_by_its_name_and_sent_with_it() -> None:
    found = {name: exported_function(name) for name in FUNCTIONS}
    assert [name for name, function in found.items() if function is None or function_name(function) != name] == []


def test_no_other_function_or_message_is_named_by_its_path() -> None:
    """Give a new one ``@remote(name=...)`` or ``@message(tag=...)``."""
    named = [*_exported.items(), *((tag, each.cls) for tag, each in MESSAGE_TYPES_BY_TAG.items())]
    by_path = {name for name, defined in named if is_ours(defined) and name == wire_name(defined)}
    assert by_path - EXAMPLES == set()


# --- what a cluster really sends and stores


printers = zc.Limit("printers", running=1)


class Jammed(zc.UsageError):
    """The package's own errors are sent by their bare names, but as bases by their paths."""


def fail() -> None:
    raise zc.ConfigError("no paper")


@zc.remote
def answer() -> int:
    return 42


class Printout(zc.GenServer, durable="pinned printouts"):
    pages: int = 0

    @zc.call
    def add(self) -> None:
        self.pages += 1
        printouts["total"].count.on_commit()

    @zc.cast
    def count(self) -> None:
        self.pages += 1

    @zc.call(raises=Jammed)
    def refuse(self) -> None:
        raise Jammed("not today")

    @zc.job(limit=printers)
    async def run(printout: Printout) -> None:
        with suppress(zc.ConfigError):
            await zc.step("print", fail, retries=0)
        await zc.sleep("dry", 1.0)


printouts = zc.Workers(Printout, shards=4)
rooms = zc.Groups("pinned rooms")
news = zc.PubSub("pinned news")
present = zc.Presence("pinned presence")


class Office(zc.Supervisor):
    children = (printers, printouts, rooms, news, present, zc.ChildSpec("tasks", zc.TaskSupervisor, name="tasks"))


async def use_features(other_node: str) -> None:
    for key in "abcdefgh":
        await printouts[key].add()
        await printouts[key].run.result(await printouts[key].run.start())
        with pytest.raises(Jammed):
            await printouts[key].refuse()
    news.broadcast("topic", "hello")
    task = await zc.TaskSupervisor.at(("tasks", other_node)).spawn(answer)
    assert await task.result() == 42


def paths_in(content: bytes) -> Iterator[str]:
    """Yield each string of the codec that names something in a module of the package."""
    for found in re.finditer(rb"(zmqcluster(?:\.\w+)+):", content):
        module, start = found[1].decode(), found.start()
        head = content[start - 1]  # the length of a string, in its low five bits if that is below 32
        length = head if content[start - 2] == 0xD9 else head & 0x1F
        text = content[start : start + length].decode(errors="replace")
        if module in sys.modules or text in OWN_SERVERS | ERRORS:  # a pinned class keeps the path of its former module
            yield text


@pytest.mark.always
def test_a_cluster_sends_and_stores_only_pinned_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: set[str] = set()
    stored: set[str] = set()
    push = Pipe.push

    def noting_push(pipe: Pipe, frame: bytes) -> None:
        sent.update(paths_in(bytes(frame)))
        push(pipe, frame)

    monkeypatch.setattr(Pipe, "push", noting_push)
    store = SimulatedStore()
    store.on_commit.append(lambda commit: stored.update(*map(paths_in, contents(commit.changes))))
    with Simulation(nodes=3, store=store) as simulation:
        for name in simulation.names:
            simulation.start(name, Office)
        simulation.run_ms(2_000)
        simulation.run_on("a", lambda: use_features(simulation.full_name("b")), within_ms=60_000)
        simulation.stop("c")
        simulation.run_ms(5_000)

    assert (sent | stored) - {*OWN_SERVERS, *ERRORS} == set(), "a new path is part of the format: pin it"
    assert {*OWN_SERVERS, "zmqcluster.errors:UsageError"} <= sent
    assert "zmqcluster.errors:ConfigError" in stored


def contents(value: object) -> Iterator[bytes]:
    """Yield all bytes within the changes of a commit."""
    if isinstance(value, bytes):
        yield value
    elif isinstance(value, list | tuple):
        attributes = getattr(value, "__dict__", {})  # a change has its rows beside its fields
        for each in (*value, *attributes.values()):
            yield from contents(each)
