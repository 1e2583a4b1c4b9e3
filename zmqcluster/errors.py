"""Exceptions of the package. Exit reasons, which links and monitors receive, are values: see exits.py.

Rules: an error has fields, and the first line of its docstring is its message. It can be pickled and copied. If
something may still happen after it ("the call may still run"), the message says so. docs/reference/api/errors.md shows
the whole docstring.
"""

from asyncio import CancelledError
from typing import Any, Self

__all__ = [
    "AlreadyRegistered",
    "AlreadyReplied",
    "AlreadyRunning",
    "AlreadyStarted",
    "AlreadyTracked",
    "BadPosition",
    "CallRefused",
    "CallTimeout",
    "CallbackFailed",
    "CallingSelf",
    "ChildPresent",
    "ClusterError",
    "CommitTooLarge",
    "ConfigError",
    "ConnectionFailed",
    "CookieFileError",
    "DatagramRefused",
    "DecodeError",
    "EncodeError",
    "EnqueueError",
    "EtcdUnavailable",
    "FrameTooLarge",
    "InboxFull",
    "IndexNotReady",
    "InternalError",
    "JobCancelled",
    "JobFailed",
    "KeyReused",
    "LinkBusy",
    "LocalProtocolError",
    "LogReplaced",
    "LogTrimmed",
    "MailboxFull",
    "MailboxOverloaded",
    "MaxChildren",
    "NameInUse",
    "NameTimeout",
    "NoChild",
    "NoConnectionError",
    "NoMember",
    "NoMeta",
    "NoProcessError",
    "NoQuorum",
    "NoSuchJob",
    "NoSuchMethod",
    "NotExported",
    "NotHeld",
    "NotInProcess",
    "NotRegistered",
    "NotSaved",
    "NotTracked",
    "Overloaded",
    "PositionError",
    "ProcessError",
    "ProcessExit",
    "ProgramExited",
    "ProtocolError",
    "Refusal",
    "RegistrationError",
    "RemoteBusy",
    "RemoteError",
    "RemoteExit",
    "RemoteProtocolError",
    "RequestFailed",
    "RestartsExceeded",
    "ServerExited",
    "SeveralNodes",
    "StartFailed",
    "StateNotEncodable",
    "StateTooLarge",
    "StateTooNew",
    "StateUnreachable",
    "StoreTimeout",
    "SupervisionError",
    "TooManyCallbacks",
    "TooManyJobs",
    "UnsendableReply",
    "UsageError",
    "VotersDiffer",
]


WORKER_PREFIX = "zmqcluster.worker:"  # of the address of a worker in a shard: see durable/workers/shards.py

# These need no process: an asyncio Task can use them, if a node runs on its event loop.
NEEDS_NODE_ONLY = (
    *("current_scheduler()", "get_node_local()", "lookup()", "send()", "spawn()"),
    *("a call", "a cast", "call()", "cast()"),
)


def _name_worker(text: str, field: Any) -> str:
    """Replace the address of a worker in a shard by the name that it has without shards, and its node."""
    match field:
        case (str(address), str(node)) if address.startswith(WORKER_PREFIX):
            kind, _, key = address.removeprefix(WORKER_PREFIX).partition("/")
            kind = kind.replace("%2F", "/").replace("%25", "%")
            return text.replace(repr(field), f"ClusterRegistry({kind!r}).via({key!r}) on {node}")
    return text


class ClusterError(Exception):
    """Base class of the errors of this package."""

    # The arguments become the attributes with these names. Other attributes are details: the code that raises the error
    # may set them. They improve the message, and stay on their node: a peer of another release knows only the fields.
    FIELDS: tuple[str, ...] = ()

    def __init__(self, *fields: Any) -> None:
        super().__init__(*fields)
        if self.FIELDS:
            if len(fields) != len(self.FIELDS):
                raise TypeError(f"{type(self).__name__} takes {self.FIELDS}, got {len(fields)} values")
            vars(self).update(zip(self.FIELDS, fields, strict=True))

    def __str__(self) -> str:
        if not self.FIELDS or not self.__doc__:
            return super().__str__()
        text = self.__doc__.split("\n", 1)[0].format(self)
        for field in self.FIELDS:
            text = _name_worker(text, getattr(self, field, None))
        return text

    def __reduce__(self) -> tuple[Any, ...]:
        details = {name: value for name, value in vars(self).items() if name not in self.FIELDS}
        return type(self), self.args, details or None

    def with_details(self, **details: Any) -> Self:
        """Set details or fields that the class declares, and return the error, as ``with_traceback`` does."""
        for name, value in details.items():
            if not hasattr(self, name):
                raise TypeError(f"{type(self).__name__} has no detail {name!r}")
            setattr(self, name, value)
        return self


class ConfigError(ClusterError, ValueError):
    """A setting or an argument is malformed; nothing was started."""


class UsageError(ClusterError, RuntimeError):
    """The API was used where it cannot work."""


class NotInProcess(UsageError):
    """{0.user} needs {0.place}.

    Functions such as ``self`` and ``receive`` work only in a process. ``send`` and calls need a node on this event
    loop: use ``zc.run``, or make your web server a client, as in docs/integrations/web.md.
    """

    FIELDS: tuple[str, ...] = ("what",)
    what: str
    other_node: str = ""  # a node of this OS process that runs on another event loop
    is_of_bus: bool = False  # whether a Bus has started that node

    @property
    def user(self) -> str:
        """``what``, except for the functions that others call first, such as ``Task.spawn`` and ``lock``."""
        return "this" if self.what in ("current_scheduler()", "self()") else self.what

    @property
    def place(self) -> str:
        """Where it can be used."""
        if self.what in NEEDS_NODE_ONLY and self.is_of_bus:
            return (
                f"a node on its own event loop, but an open Bus has started the node {self.other_node} on another one."
                " To run servers beside that Bus, as in a notebook, write node = zc.Background(), and then"
                " node.run(YourServer.start). Or close the Bus, write await zc.Node(...).start(), and use a zc.AsyncBus"
            )
        if self.what in NEEDS_NODE_ONLY and self.other_node:
            return (
                f"a node on its own event loop, and the node {self.other_node} runs on another one. Give a test and the"
                " fixture that starts its node one loop (pytest-asyncio: the same loop_scope=), or write an async test"
                " with the fixture node. From another thread use asyncio.run_coroutine_threadsafe with the node's loop,"
                " run or arun of your zc.client, or client.portal.call of a TestClient"
            )
        if self.what in NEEDS_NODE_ONLY:
            return (
                "a node: start main with zc.run, not asyncio.run; give a test the fixture node; where a loop runs"
                " already, as in a web server, use zc.client or zc.running. In synchronous code, pass the function and"
                " its arguments to a client, as in cluster.run(bus.broadcast, topic, message):"
                " see docs/integrations/web.md"
            )
        place = "a process: the function that zc.run runs, or one that is spawned; a Task is none"
        if self.what == "receive()":
            return place
        if self.what == "start_link()":
            return f"{place}. Elsewhere write start(), or give a supervisor to zc.running"
        return f"{place}. A request handler can call a server that does it"


class SeveralNodes(NotInProcess):
    """{0.user} needs to know its node, and several run on this loop: {0.nodes}. Stop the others, or spawn a process."""

    FIELDS = ("what", "nodes")
    nodes: str


class AlreadyRunning(UsageError):
    """{0.what} is already running."""

    FIELDS = ("what",)
    what: str


class AlreadyReplied(UsageError):
    """{0.call} was replied to before. The caller has the first reply; this one was not sent."""

    FIELDS = ("call",)
    call: str


class ProtocolError(ClusterError):
    """The wire protocol was violated."""


class DatagramRefused(ProtocolError):
    """A datagram was dropped unread: {0.problem}."""

    FIELDS = ("problem",)
    problem: str


class LocalProtocolError(ProtocolError):
    """The caller wants to send something that the wire protocol does not allow; nothing was sent."""


class RemoteProtocolError(ProtocolError):
    """The peer violated the wire protocol; its session ends."""


class EncodeError(LocalProtocolError, TypeError):
    """Cannot send {0.path}: {0.problem}. {0.consequence}.

    Declare the class of the value, or send plain data: see docs/bus/types.md.
    """

    FIELDS = ("path", "problem")
    path: str
    problem: str
    consequence: str = "Nothing was sent"


class StateNotEncodable(EncodeError):
    """Cannot save {0.path}: {0.problem}. The last saved state remains.

    Declare the class of the value, or remove the attribute's annotation so that it is not saved.
    """


class CommitTooLarge(StateNotEncodable):
    """Cannot add {0.path}: {0.problem}. It was not added; if the handler catches this, the rest of its change stays."""


class DecodeError(RemoteProtocolError, ValueError):
    """Malformed value at byte {0.offset}: {0.problem}.{0.advice}

    The class of a message or state may also be unknown, or have changed incompatibly: see docs/bus/types.md.
    """

    FIELDS = ("offset", "problem")
    offset: int
    problem: str

    def __str__(self) -> str:
        is_misfit = self.offset == 0 and self.problem.startswith("argument ")  # of a request; its bytes are fine
        return f"{self.problem}.{self.advice}" if is_misfit else super().__str__()

    @property
    def advice(self) -> str:
        """What to do about an unknown tag: a class that each program defines in its main module is two classes."""
        is_unknown = self.problem.startswith("unknown tag")
        return " Both programs must import its class, from the same module." if is_unknown else ""


class FrameTooLarge(LocalProtocolError):
    """A message of {0.size_bytes} bytes exceeds the limit of {0.limit_bytes}; nothing was sent."""

    FIELDS = ("size_bytes", "limit_bytes")
    size_bytes: int
    limit_bytes: int


class ConnectionFailed(ClusterError, ConnectionError):
    """Could not connect to {0.node}: {0.problem}.

    It is raised directly when a host name cannot be resolved.
    """

    FIELDS = ("node", "problem")
    node: str
    problem: str


class NoConnectionError(ConnectionFailed):
    """No connection to {0.node}: {0.problem}. What was sent before may have arrived."""


class LinkBusy(ConnectionFailed):
    """The connection to {0.node} is full: {0.problem}. This message was not sent.

    Slow down, or use ``await zc.asend(...)``. A call also gets it if too many replies wait there for this node.
    """


class NameInUse(ConfigError):
    """The node name {0.name} is in use: {0.problem}."""

    FIELDS = ("name", "problem")
    name: str
    problem: str


class CookieFileError(ConfigError):
    """The cookie file {0.path} cannot be used: {0.problem}."""

    FIELDS = ("path", "problem")
    path: str
    problem: str


class ProcessError(ClusterError):
    """A process could not handle a request."""


class NoProcessError(ProcessError, LookupError):
    """No process at {0.dest!r}.

    Check the name; retry if the server is restarting or moving.
    """

    FIELDS = ("dest",)
    dest: Any


class CallingSelf(ProcessError):
    """{0.server} called itself; the call would deadlock."""

    FIELDS = ("server",)
    server: Any


class NoSuchMethod(ProcessError, AttributeError):
    """{0.server} has no {0.kind} {0.method!r}; the server was not affected.{0.advice}

    Deploy a new method before the code that calls it. ``node`` names the server's node, if that is another one.
    """

    FIELDS = ("server", "kind", "method")
    server: str
    kind: str
    method: str
    node: str = ""

    @property
    def advice(self) -> str:
        """The likely cause on another node."""
        if not self.node:
            return ""
        return (
            f" It runs on {self.node}, whose program may be another release: retry when that node is upgraded, and"
            " deploy a new method on all nodes before the code that calls it."
        )


class ServerExited(ProcessError):
    """{0.server} ended with {0.reason!r} before it replied; the request may have been handled."""

    FIELDS = ("server", "reason")
    server: Any
    reason: Any


class ProgramExited(ServerExited):
    """{0.server} ended with {0.reason!r}, and the program with it.

    The main process exited abnormally, or the top supervisor gave up. Let your process manager restart the program.
    """


class UnsendableReply(ProcessError):
    """The reply of {0.server} cannot be sent: {0.problem}. The server handled the request and is still running.

    Return a type that can be sent, or make fewer calls at once.
    """

    FIELDS = ("server", "problem")
    server: Any
    problem: str


class CallTimeout(ProcessError, TimeoutError):
    """No reply from {0.whom} within {0.timeout_s} s; the call may still run.{0.why}

    Allow more time with ``method.within(seconds)``. A late reply is dropped.
    """

    FIELDS: tuple[str, ...] = ("server", "timeout_s")
    server: Any
    timeout_s: float
    server_class: str = ""  # the class name, if the server is a process of this node
    request: str = ""  # abbreviated, such as "deposit(int)"
    circle: tuple[str, ...] = ()  # the requests of servers that wait for each other, on any nodes
    is_unsaved: bool = False  # the server has replied, and the store has not committed its state yet
    store_problem: str = ""  # which store fails, since when and why; then durable servers wait for it
    thread_problem: str = ""  # what fills the threads for blocking code on the caller's node
    own_method: str = ""  # the caller is a server, and serves the requested service with this method

    @property
    def whom(self) -> str:
        """The server and the request, as far as they are known."""
        server = f"{self.server_class} {self.server}" if self.server_class else str(self.server)
        return f"{server} to {self.request}" if self.request else server

    @property
    def why(self) -> str:
        """The cycle of servers that wait for each other, or what is wrong with the store or the threads."""
        if self.is_unsaved:
            problem = self.store_problem or "see the log."
            return f" It was handled, and waits for the store, which has not saved it yet: {problem}"
        if self.own_method:
            return (
                f" The caller is the server that answers this service with {self.own_method}, and a server handles one "
                "message at a time, so a longer timeout does not help. Call that code directly, or make the request "
                "in a task that the server does not await."
            )
        if self.circle:
            return f" They wait for each other: {' -> '.join((*self.circle, self.circle[0]))}."
        if self.store_problem:
            return f" States of durable servers cannot be saved or loaded: {self.store_problem}"
        return self.thread_problem and f" {self.thread_problem}"


class Overloaded(CallTimeout):
    """{0.whom} is overloaded: {0.cause}; {0.queue_length} messages wait. {0.call} did not run.

    It is raised at once, instead of the timeout that would follow (load shedding). Retry later, with a backoff.
    ``cause`` says why the queue is too slow, such as "it waits for its store". A request to a service also raises this
    error if its timeout has passed while it was still waiting in the caller's program.
    """

    FIELDS = (*CallTimeout.FIELDS, "queue_length", "cause")
    queue_length: int
    cause: str
    is_unsent: bool = False  # it is the request to a service, and has timed out in its caller's program

    def __init__(self, *fields: Any) -> None:
        super().__init__(*fields)
        self.args = fields  # an OSError keeps two, and takes the third for the name of a file
        self.filename = None

    @classmethod
    def _of_unsent(cls, service: str, timeout_s: float | None, queue_length: int, cause: str) -> Self:
        return cls(f"the service {service!r}", timeout_s, queue_length, cause).with_details(is_unsent=True)

    def __str__(self) -> str:
        if not self.is_unsent:
            return super().__str__()
        text = f"the request to {self.server} did not run: it was not sent within timeout_s={self.timeout_s}"
        return f"{text}, because {self.cause}.{self.why}"

    @property
    def whom(self) -> str:
        """The server, as far as it is known."""
        return f"{self.server_class} {self.server}" if self.server_class else str(self.server)

    @property
    def call(self) -> str:
        """The request, if it is known."""
        return f"The call {self.request}" if self.request else "The call"


class MailboxFull(ProcessError):
    """The mailbox of {0.dest} is full ({0.bound} messages); this message was not delivered.

    Its policy is "refuse", or too many casts to workers or postponed events are queued. Retry later, or shed load.
    """

    FIELDS = ("dest", "bound")
    dest: Any
    bound: int


class MailboxOverloaded(MailboxFull, LinkBusy):
    """The mailbox of {0.dest!r} holds more than mailbox_bytes_max of {0.node} allows. This message was not sent."""

    FIELDS = ("dest", "node")
    bound = 0  # the limit is in bytes, not in messages
    problem = "a mailbox is overloaded"


class RegistrationError(ClusterError):
    """A name could not be registered."""


class AlreadyRegistered(RegistrationError):
    """{0.name!r} is held by {0.pid}.

    Use ``pid``. In a ``StrongRegistry``, pass ``wait=True`` to wait for the name.
    """

    FIELDS = ("name", "pid")
    name: Any
    pid: Any


class NotRegistered(RegistrationError, LookupError):
    """{0.subject} registered as {0.name!r}.

    The name is not registered, or not to this process.
    """

    FIELDS = ("name",)
    name: Any
    pid: Any = None  # the process that tried to unregister the name; another one may hold it

    @classmethod
    def by(cls, pid: Any, name: Any) -> NotRegistered:
        """Return the error of ``pid``, which does not hold ``name``."""
        error = cls(name)
        error.pid = pid
        return error

    @property
    def subject(self) -> str:
        return "No process is" if self.pid is None else f"{self.pid} is not"


class NameTimeout(RegistrationError, TimeoutError):
    """No process has registered {0.name!r} within {0.timeout_s} s."""

    FIELDS = ("name", "timeout_s")
    name: Any
    timeout_s: float | None


class NotHeld(NotRegistered):
    """The running process does not hold {0.name!r}: only its holder may change the value. Nothing was changed."""


class NoMeta(NotRegistered):
    """The registry has no metadata {0.name!r}: see put_meta."""


class NoChild(NotRegistered):
    """The supervisor has no child {0.name!r}."""


class AlreadyTracked(RegistrationError):
    """{0.pid} is already present at {0.topic!r} under {0.key!r}."""

    FIELDS = ("topic", "key", "pid")
    topic: str
    key: str
    pid: Any


class NotTracked(RegistrationError, LookupError):
    """{0.pid} is not present at {0.topic!r} under {0.key!r}."""

    FIELDS = ("topic", "key", "pid")
    topic: str
    key: str
    pid: Any


class SupervisionError(ClusterError):
    """A supervisor could not handle a request."""


class AlreadyStarted(SupervisionError):
    """{0.what} started as {0.pid}.

    The name or the child id belongs to a running process: use ``pid``.
    """

    FIELDS = ("pid",)
    pid: Any
    name: Any = None  # the name that is taken, if it is known

    @classmethod
    def under(cls, name: Any, pid: Any) -> AlreadyStarted:
        """The error with the name that ``pid`` has."""
        error = cls(pid)
        error.name = name
        return error

    @property
    def what(self) -> str:
        """The name, if it is known."""
        return "Already" if self.name is None else f"{self.name!r} is already"


class ChildPresent(SupervisionError):
    """The supervisor has a child {0.id!r}, which is {0.state}; nothing was changed."""

    FIELDS = ("id", "state")
    id: str
    state: str


class StartFailed(SupervisionError):
    """{0.server} did not start: {0.reason!r}.

    ``init`` raised an exception, returned ``Stop`` or timed out. What it has done is not undone.
    """

    FIELDS = ("server", "reason")
    server: Any
    reason: Any


class MaxChildren(SupervisionError):
    """The supervisor has its maximum of {0.limit} children.

    Retry later, raise ``max_children``, or add nodes to a cluster supervisor.
    """

    FIELDS = ("limit",)
    limit: int


class RestartsExceeded(SupervisionError):
    """Child {0.child!r} {0.what}.

    It has exceeded its restart limit, or no node can start it again. The log of its node has the traceback.
    """

    FIELDS = ("child", "max_restarts", "max_seconds")
    child: Any
    max_restarts: int
    max_seconds: float
    reason: str = ""  # the last exit reason, as text, if this node knows it
    cannot_start: bool = False  # it has not crashed while it ran: every node has failed to start it

    @property
    def what(self) -> str:
        """What has happened to the child, and why."""
        if self.cannot_start:
            return f"cannot be started on any node: {self.reason}"
        why = f", last with {self.reason}" if self.reason else "; the log of its node says why"
        return f"ended more than {self.max_restarts} times in {self.max_seconds} s{why}"


class NoMember(ClusterError, LookupError):
    """No member can take this; retry after a node has joined.

    ``pick`` finds no member, or no node may run the child or worker: check ``labels`` and ``hosts``.
    """


class NoQuorum(ClusterError):
    """{0.node} reaches {0.count} of {0.size} nodes of {0.supervisor!r}, no majority: retry when it has reconnected.

    For a strong name, ``maybe`` says that other nodes may have seen the process as its holder, though it is not.
    """

    FIELDS: tuple[str, ...] = ("node", "supervisor", "count", "size")
    node: str
    supervisor: str
    count: int
    size: int
    maybe: bool = False


class EtcdUnavailable(NoQuorum):
    """{0.node} cannot use the etcd of {0.supervisor!r}: {0.problem}.

    ``problem`` says for each endpoint what is wrong with it. The process does not hold the name.
    """

    FIELDS = (*NoQuorum.FIELDS, "problem")
    problem: str


class VotersDiffer(ClusterError):
    """{0.node} has the voters {0.voters}, but {0.peer} has {0.theirs}: give all nodes of {0.scope!r} one list.

    No name is registered until they agree, or ``peer`` has left. Lists may differ by one voter, while it is changed.
    """

    FIELDS = ("scope", "node", "voters", "peer", "theirs")
    scope: str
    node: str
    voters: tuple[str, ...]
    peer: str
    theirs: tuple[str, ...]


class InternalError(ClusterError):
    """A bug of zmqcluster: please report it."""


class NotSaved(ProcessError):
    """A newer instance of {0.kind} {0.name!r} has committed its state. Nothing of this call was saved: retry it."""

    FIELDS = ("kind", "name")
    kind: str
    name: str


class InboxFull(ProcessError):
    """About {0.bound} messages wait in the store for {0.kind} {0.name!r}; this message was not sent.

    Retry later, or refuse the request. ``on_commit`` raises it in the handler.
    """

    FIELDS = ("kind", "name", "bound")
    kind: str
    name: str
    bound: int


class IndexNotReady(ProcessError):
    """The index {0.index} of {0.kind} cannot be used yet: {0.progress}. No state is affected.

    ``find`` and ``count`` raise it until the backfill has ended. Retry later.
    """

    FIELDS = ("kind", "index", "progress")
    kind: str
    index: str
    progress: str


class JobFailed(ProcessError):
    """The job {0.job} ({0.job_id}) has failed with {0.error_type}: {0.text}

    Remove the cause, and retry the job: see docs/workers/job-repair.md.
    """

    FIELDS = ("job", "job_id", "error_type", "text")
    job: str
    job_id: str
    error_type: str
    text: str


class JobCancelled(ProcessError):
    """The job {0.job} ({0.job_id}) was cancelled; what its steps had done remains."""

    FIELDS = ("job", "job_id")
    job: str
    job_id: str


class NoSuchJob(ProcessError, LookupError):
    """The worker has no job {0.job} with the id {0.job_id!r}, or no longer keeps its outcome.

    If you need a result for more than a day, save it in the worker's state.
    """

    FIELDS = ("job", "job_id")
    job: str
    job_id: str


class TooManyCallbacks(ProcessError):
    """after_commit() has added no callback, because the node runs {0.bound} already: give them a timeout."""

    FIELDS = ("bound",)
    bound: int


class TooManyJobs(ProcessError):
    """No job was started, because {0.holder} has {0.bound} that are waiting or unfinished.

    It is raised in the handler. A stored message waits for room instead.
    """

    FIELDS = ("holder", "bound")
    holder: str
    bound: int


class PositionError(ClusterError):
    """A reader cannot follow a Log from its position."""


class BadPosition(PositionError, ValueError):
    """{0.given} is not a position in a Log: follow(after=...) takes a position, its text, an int from -1, or None."""

    FIELDS = ("given",)
    given: str


class LogTrimmed(PositionError, LookupError):
    """The items of {0.log} after {0.after} and before {0.start} are trimmed; follow() begins with the oldest left."""

    FIELDS = ("log", "after", "start")
    log: str
    after: int
    start: int


class LogReplaced(PositionError, LookupError):
    """Position {0.after} is not of the present {0.log}: {0.why}. Discard what was read; follow() starts over."""

    FIELDS = ("log", "after", "why")
    log: str
    after: int
    why: str


class StateTooLarge(ProcessError):
    """The state of {0.kind} {0.name!r} has {0.size_bytes} bytes, and the limit is {0.limit_bytes}; it was not saved.

    Split it over several workers, or use a Log, a Table or a database.
    """

    FIELDS = ("kind", "name", "size_bytes", "limit_bytes")
    kind: str
    name: str
    size_bytes: int
    limit_bytes: int


class StateUnreachable(ClusterError):
    """Only {0.nodes} may have the state of {0.kind} {0.name!r}: retry when one is back, or after {0.wait_s} s."""

    FIELDS = ("kind", "name", "nodes", "wait_s")
    kind: str
    name: str
    nodes: str
    wait_s: float


class StoreTimeout(ProcessError):
    """{0.store} serves other requests, but has not finished this one: {0.cause}. A change may have been saved.

    Remove the cause: speed up the trigger, or write less at once. Retry with ``once``.
    """

    FIELDS = ("store", "cause")
    store: str
    cause: str


class EnqueueError(ClusterError):
    """The message {0.id!r} {0.outcome}: {0.cause} (it is safe to enqueue it again with this id).

    ``may_be_stored`` is True if a commit has begun, and its answer is missing. After ``enqueue_many``,
    ``confirmed_count`` is the number of messages that are certainly stored, and ``id`` is that of the next one.
    """

    FIELDS = ("id", "may_be_stored", "cause")
    id: str
    may_be_stored: bool
    cause: str
    confirmed_count: int = 0
    is_of_many: bool = False

    def __str__(self) -> str:
        if not self.is_of_many:
            return super().__str__()
        rest = "some of the others may have been stored" if self.may_be_stored else "the others were not stored"
        return (
            f"enqueue_many has confirmed {self.confirmed_count:,} messages, and {rest}: {self.cause} "
            "(if the call had ids=, it is safe to repeat it with the same ids)"
        )

    @property
    def outcome(self) -> str:
        return "may have been stored" if self.may_be_stored else "was not stored"


class KeyReused(ClusterError):
    """The key {0.key!r} was already used with other arguments, so this call has had no effect.

    ``reply`` is the stored reply of the first call with that key. After ``enqueue`` or ``enqueue_many`` it is None,
    ``ids`` lists the ids of the messages that were not stored, and ``key`` is the first of them.
    """

    FIELDS = ("key", "reply")
    key: Any
    reply: Any
    ids: tuple[str, ...] = ()
    explanation: str = ""  # replaces the message

    def __str__(self) -> str:
        return self.explanation or super().__str__()


class StateTooNew(ProcessError):
    """{0.kind} {0.name!r} was saved by version {0.saved} of its class, and this is version {0.version}.

    Deploy the newer code on this node.
    """

    FIELDS = ("kind", "name", "saved", "version")
    kind: str
    name: str
    saved: int
    version: int


class CallRefused(ProcessError):
    """{0.server} refused the call: {0.kind}: {0.text}. The server is still running.

    To catch the exception by its own class, declare it with ``raises=``.
    """

    FIELDS = ("server", "kind", "text")
    server: Any
    kind: str
    text: str


class RequestFailed(ProcessError):
    """The request {0.label!r} failed: {0.error}. The other requests of the collection are not affected."""

    FIELDS = ("label", "error")
    label: Any
    error: Exception


class CallbackFailed(ProcessError):
    """{0.callback} raised {0.kind}: {0.text}. The server is unchanged.

    The callback is ``code_change``, or a function that was passed to ``zc.sys``.
    """

    FIELDS = ("callback", "kind", "text")
    callback: str
    kind: str
    text: str


class NotExported(ProcessError, LookupError):
    """{0.node} does not offer {0.function!r}: {0.advice}. Nothing ran.

    Decorate the function with ``@zc.remote``, and import its module, or that of the server class, on that node.
    """

    FIELDS = ("node", "function")
    node: str
    function: str
    is_server: bool = False  # the class of a server, which need not be exported

    @property
    def advice(self) -> str:
        """What to do on that node."""
        if self.is_server:
            return f"its program has not imported this class; import {self.function.partition(':')[0]} there too"
        return "decorate it with @remote, and import it there too"


class RemoteBusy(ProcessError):
    """{0.node} runs {0.limit} functions for other nodes, its maximum; this one did not run."""

    FIELDS = ("node", "limit")
    node: str
    limit: int


class RemoteError(ProcessError):
    """{0.function} on {0.node} raised {0.kind}: {0.text}

    ``kind`` is the name of the exception's type, ``trace`` the text of its traceback. ``error`` is a copy of the
    exception if it is one of this package, else None.
    """

    FIELDS = ("node", "function", "kind", "text", "trace", "error")
    node: str
    function: str
    kind: str
    text: str
    trace: str
    error: Any


class RemoteExit(ProcessError):
    """The process of the call on {0.node} ended with {0.reason!r} before it had a result.

    ``by_signal``: True if an exit signal ended it, False if the function called ``exit``.
    """

    FIELDS = ("node", "reason", "by_signal")
    node: str
    reason: Any
    by_signal: bool


class Refusal(Exception):
    """Raised by a handler: the call raises ``error`` in the caller, and the server keeps running.

    Any other exception in a handler crashes the server. A caller on another node receives a copy of ``error`` if it is
    an error of this package, a builtin, or a class that some method declares with ``@call(raises=...)``. Copies of the
    last two are also instances of ``CallRefused``. For any other class the caller gets a ``CallRefused`` that also
    inherits from the nearest such base class.

    The function of a service can raise it too. The service then logs nothing, and the caller's copy is also a
    ``RemoteError``. That caller declares its own classes with ``raises=`` of ``Bus.proxy``.
    """

    is_declared = False  # True if it wraps a plain ``raise`` in a method with ``raises=``

    def __init__(self, error: Exception) -> None:
        super().__init__(error)
        self.error = error

    @classmethod
    def _declared(cls, error: Exception) -> Refusal:
        """Return the refusal for an error that its method declares with ``raises=``."""
        refusal = cls(error)
        refusal.is_declared = True
        return refusal


class ProcessExit(CancelledError):
    """Unwinds a process that received an exit signal. It is not an Exception, and catching it does not stop the exit.

    asyncio treats it as a cancellation, so a TaskGroup or ``wait_for`` that it passes through cancels its tasks.
    """

    def __init__(self, reason: Any) -> None:
        super().__init__(reason)
        self.reason = reason


def find_process_exit(error: BaseException) -> ProcessExit | None:
    """Return ``error`` if it is a ProcessExit, or the one that a TaskGroup has wrapped; else None."""
    if isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        return find_process_exit(error.exceptions[0])
    return error if isinstance(error, ProcessExit) else None
