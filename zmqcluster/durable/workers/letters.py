"""``worker.method.on_commit`` and ``enqueue``: the ways to send a stored message (a *letter*) to a worker.

    OnCommit       adds the letter to the writes of the running handler, so it is sent with that handler's commit
    Enqueue        commits the letter from outside a durable server, through the node's own store
    EnqueueUsing   writes the letter in a transaction of the user

Whatever can be wrong with a letter raises at its send, and not after the commit. In a job's step, a letter gets an
idempotency key by itself, so that a step that runs again does not send it twice.
"""

import itertools
import math
import sys
import threading
from typing import Any

from zmqcluster.cluster.supervisor.protocol.placement import SHARD_PREFIX
from zmqcluster.core import DEFAULT_TIMEOUT_S, CallMethod, CastMethod, is_in_durable, running_state
from zmqcluster.durable.jobs.handles import check_awaited, is_result_dropped
from zmqcluster.durable.jobs.tries import STEP
from zmqcluster.durable.jobs.unstarted import with_limit
from zmqcluster.durable.mail.enqueuer import current_enqueuer
from zmqcluster.durable.mail.letter import Body, new_body, post
from zmqcluster.durable.mail.transactional.send import TransactionalSend, transaction_of
from zmqcluster.durable.mail.transactional.transaction import SyncTransaction
from zmqcluster.durable.state.agenda import misfit
from zmqcluster.durable.state.saved_state import is_dry_run
from zmqcluster.durable.workers.waker import NodeWakers, waker_of
from zmqcluster.errors import ConfigError, Overloaded, UsageError
from zmqcluster.runtime.introspection import is_awaited
from zmqcluster.stores.store import Key

KEY_BYTES_MAX = 2_000  # an entry of an index of PostgreSQL has at most 2,704
OUTSIDE = (
    "{0}.on_commit() sends with the commit of a worker's handler, and this code runs in none (a task that a handler "
    "starts is outside it). Write: await worker.{0}.enqueue(...)"
)
NO_WORKER = (
    "{0}.on_commit() is for workers, which are started when a message comes back as Undelivered, and no Workers of "
    "{1!r} run on this node. Run the class with zc.Workers(...)"
)
AWAITED = "{0}.on_commit() has no reply, because the message is sent after this handler has returned: remove the await"
MISFIT = "{}: {}. Nothing was sent"
ONCE = "{0}.on_commit() takes effect exactly once without an idempotency key: remove once(...)"

INSIDE = (
    "{0}.enqueue() would commit apart from the state of this durable server, so a crash could lose one of the two, or "
    "send twice. Write worker.{0}.on_commit(...), without await"
)
NOT_CALLED = "{0}.enqueue.using(connection) sends nothing until it is called: write {0}.enqueue.using(connection)(...)"
NOT_ASYNC = "{}(...) has a blocking connection, and returns nothing: remove the await. Nothing was sent"
OTHER_THREAD = (
    "{}(...) is called in another thread than using(), where it may miss your transaction. Call it directly, without "
    "run() or arun() of the client. Nothing was sent"
)


class OnCommit:
    """A method of one worker, as a message that is committed with the running handler's change."""

    __slots__ = ("_delay_s", "_method", "_to")

    def __init__(
        self,
        to: Key,
        method: CallMethod[..., Any] | CastMethod[...],
        delay_s: float = 0.0,
        once_key: str | None = None,
    ) -> None:
        if once_key is not None:
            raise UsageError(ONCE.format(method.name))
        self._to = to
        self._method = method
        self._delay_s = delay_s

    def after(self, delay_s: float) -> OnCommit:
        """Return the same method with a delay in seconds, which counts from the send."""
        return OnCommit(self._to, self._method, checked_delay(delay_s))

    def __call__(self, /, *arguments: Any, **keywords: Any) -> None:
        """Send the message if, and only if, the handler's change is committed. It takes effect exactly once.

        Raises:
            UsageError: this is not the handler of a worker, or the arguments do not fit the method.
            EncodeError: an argument cannot be stored. InboxFull: the receiver is too far behind.
            CommitTooLarge: the handler has added too much to its commit.
            ConfigError: the store cannot hold messages, or this key. After any of these nothing is sent.
        """
        to = checked_key(self._to)
        name = self._method.name
        state = running_state()
        if state is None:
            if is_dry_run():
                return
            raise UsageError(OUTSIDE.format(name))
        if is_awaited(sys._getframe(1)):
            raise UsageError(AWAITED.format(name))  # Python's own error for awaiting None names no remedy
        own = waker_of(state.store_key.kind)
        if not own.has_workers:
            raise UsageError(NO_WORKER.format(name, own.kind))
        problem = misfit(self._method.function, len(arguments), *keywords)
        if problem:
            raise UsageError(MISFIT.format(self._method.function.__qualname__, problem))
        check_values(self._method, arguments, keywords)
        (own if own.kind == to.kind else waker_of(to.kind)).inboxes.admit(to.name)
        post(state, to, name, arguments, keywords, self._delay_s)


def check_values(method: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> None:
    """Raise what the command of a job would raise for these arguments in any state, such as for their size."""
    name = method.name
    if "." in name:  # no other method has such a name, and this test is faster than a failing ``getattr``
        check = getattr(method.function, "check_values", None)
        if check is not None:
            check(*arguments, **keywords)


def checked_key(to: Key) -> Key:
    """Return the key of an inbox with a plain string as its name. Raises ConfigError if the store would refuse it.

    Such a key would fail the whole commit, with the letters of other senders.
    """
    name = to.name
    if type(name) is not str:
        return checked_key(Key(to.kind, str.__str__(name)))
    _check_name(name)
    return to


def _check_name(name: str) -> None:
    try:
        is_storable = len(name.encode()) <= KEY_BYTES_MAX and "\0" not in name
    except UnicodeEncodeError:
        is_storable = False
    if not is_storable:
        raise ConfigError(f"the key of an inbox is at most {KEY_BYTES_MAX} bytes of UTF-8 without NUL: {name[:80]!r}")
    if name.startswith(SHARD_PREFIX):  # with shards, now or later, no worker could receive the letter
        raise ConfigError(f"keys that begin with {SHARD_PREFIX!r} are reserved for shards: {name!r:.100}")


def checked_delay(delay_s: object) -> float:
    if isinstance(delay_s, bool) or not isinstance(delay_s, int | float) or not 0 <= delay_s < math.inf:
        raise ConfigError(f"a delay is a finite number of seconds, 0 or more, not {delay_s!r}")
    return delay_s


class Enqueue:
    """A method of one worker, as a message that is committed to its inbox from outside a durable server."""

    __slots__ = ("_delay_s", "_method", "_once_key", "_timeout_s", "_to")

    def __init__(
        self,
        to: Key,
        method: CallMethod[..., Any] | CastMethod[...],
        delay_s: float = 0.0,
        once_key: str | None = None,
        timeout_s: float | None = DEFAULT_TIMEOUT_S,
    ) -> None:
        if is_in_durable():  # checked here, so that a missing await cannot hide the error
            raise UsageError(INSIDE.format(method.name))
        self._to = to
        self._method = method
        self._delay_s = delay_s
        self._once_key = once_key
        self._timeout_s = timeout_s

    @property
    def called_worker(self) -> Key:
        return self._to

    def after(self, delay_s: float) -> Enqueue:
        """Return the same method with a delay in seconds, which counts from the send."""
        return Enqueue(self._to, self._method, checked_delay(delay_s), self._once_key, self._timeout_s)

    def once(self, key: str) -> Enqueue:
        """Return the same method with an idempotency key, so that the caller can retry: see ``BoundCall.once``."""
        if not isinstance(key, str):
            raise ConfigError(f"an idempotency key is a string, not {key!r}")
        return Enqueue(self._to, self._method, self._delay_s, key, self._timeout_s)

    def within(self, timeout_s: float | None) -> Enqueue:
        """Return the same method with another timeout for the commit, in seconds; None waits forever."""
        return Enqueue(self._to, self._method, self._delay_s, self._once_key, timeout_s)

    def using(self, connection: object) -> EnqueueUsing:
        """Return the same method as a write in the current transaction of Django, SQLAlchemy or psycopg."""
        if is_result_dropped():
            raise UsageError(NOT_CALLED.format(self._method.name))
        return EnqueueUsing(self, connection)

    async def __call__(self, /, *arguments: Any, **keywords: Any) -> None:
        """Return when the message is committed. From then on it takes effect exactly once.

        Raises:
            CallTimeout: the store has not answered in time; the message may be committed.
            Overloaded: too many messages wait for the store. Nothing is sent, as after the errors of ``OnCommit``.
        """
        to = checked_key(self._to)
        name = self._method.name
        if is_in_durable():
            raise UsageError(INSIDE.format(name))
        problem = misfit(self._method.function, len(arguments), *keywords)
        if problem:
            raise UsageError(MISFIT.format(self._method.function.__qualname__, problem))
        check_values(self._method, arguments, keywords)
        wakers = NodeWakers()
        enqueuer = current_enqueuer(wakers)
        once_key = self._once_key
        timeout_s = self._timeout_s
        step = STEP.get()
        if step is not None and step.is_running:  # see ``RunningStep.counted``
            once_key = step.key_by_order(to, name, arguments, keywords) if once_key is None else once_key
            timeout_s = None if timeout_s is DEFAULT_TIMEOUT_S else timeout_s
        body = _body_for(self._method, arguments, keywords, once_key, to)
        wakers.admit(to)
        for refusals_count in itertools.count(1):
            try:
                await enqueuer.commit(to, body, self._delay_s, timeout_s)
                return
            except Overloaded:
                if step is None or not await step.waits_out_overload(timeout_s, refusals_count, (to, once_key)):
                    raise


def _body_for(method: Any, arguments: tuple[Any, ...], keywords: dict[str, Any], once_key: str | None, to: Key) -> Body:
    """Return the body of a letter. If it starts a job that runs under a fixed limit, it names that limit."""
    body = new_body(method.name, arguments, keywords, once_key, to=to)
    limit_name = getattr(method.function, "limit_name", None)
    return body if limit_name is None else with_limit(body, limit_name)


class EnqueueUsing:
    """An ``Enqueue`` in the transaction of the user's connection: see mail/transactional/."""

    __slots__ = ("_connection", "_enqueue", "_thread")

    def __init__(self, enqueue: Enqueue, connection: object) -> None:
        self._enqueue = enqueue
        self._connection = connection
        self._thread = threading.get_ident()  # a proxy stands for another connection in each thread

    def after(self, delay_s: float) -> EnqueueUsing:
        """As ``Enqueue.after``."""
        return EnqueueUsing(self._enqueue.after(delay_s), self._connection)

    def once(self, key: str) -> EnqueueUsing:
        """As ``Enqueue.once``."""
        return EnqueueUsing(self._enqueue.once(key), self._connection)

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        """Send the message if, and only if, the transaction commits. Await it if the connection is async.

        Raises:
            ConfigError: the connection is to another database than the store, or lacks a right.
            CallTimeout: the node has not reached its store. Nothing is sent, as after the errors of ``OnCommit``.
        """
        enqueue = self._enqueue
        method = self._enqueue._method
        name = f"{method.name}.enqueue.using(...)"
        if threading.get_ident() != self._thread:
            raise UsageError(OTHER_THREAD.format(name))
        problem = misfit(method.function, len(arguments), *keywords)
        if problem:
            raise UsageError(MISFIT.format(method.function.__qualname__, problem))

        def body() -> Body:
            check_values(method, arguments, keywords)
            return _body_for(method, arguments, keywords, enqueue._once_key, enqueue._to)

        send = TransactionalSend(checked_key(enqueue._to), body, enqueue._delay_s, enqueue._timeout_s, NodeWakers())
        transaction = transaction_of(self._connection, name)
        if isinstance(transaction, SyncTransaction):
            if is_awaited(sys._getframe(1)):
                raise UsageError(NOT_ASYNC.format(name))
            return send.run(transaction)
        check_awaited(name)
        sending = send.arun(transaction)
        transaction.expect(sending)
        return sending
