"""``enqueue.using(connection)``: inserts a stored message (a *letter*) in the user's own transaction.

    the caller's thread    TransactionalSend ────────────> INSERT ... COMMIT ──> the framework's hook
    the node's loop          └──> LetterMaker: the letter ───┘                        └──> a hint to the receiver

``TransactionalSend`` is one call. It asks the node's ``LetterMaker`` for a ``PendingLetter``, and writes that through
the adapter that ``transaction_of`` has chosen. It never commits, and never retries. A store that is not PostgreSQL
cannot join the transaction: the hook then enqueues the letter.

A *hint* tells the receiver to read its inbox. It may be lost, because a periodic scan finds every letter. A hint starts
its worker, whose ``init`` may have effects, so there is none before a letter is known to be committed. Letters may
commit in any order, because a receiver reads its inbox from the first id each time.

Code that runs outside of any node, such as a view, uses the first of these nodes:

1. the node of the running test
2. the node that has started this thread, as for a step
3. a node of this OS process that has the ``Workers``, as their host or their client
4. the ``Background`` that is running
5. the latest ``zc.client`` that lists the ``Workers``, or else the only ``Background``. It is started
"""

import asyncio
import logging
import secrets
import sys
from asyncio import AbstractEventLoop
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from zmqcluster.core import DEFAULT_TIMEOUT_S, Scheduler, current_scheduler
from zmqcluster.durable.mail.enqueuer import KIND, SENDER_KIND, current_enqueuer
from zmqcluster.durable.mail.letter import Body, body_of, new_letter
from zmqcluster.durable.mail.transactional.transaction import AsyncTransaction, SyncTransaction, Transaction
from zmqcluster.durable.state.state_writer import Wakers, current_writer
from zmqcluster.errors import CallTimeout, ClusterError, ConfigError, UsageError
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lazy_nodes import LAZY_NODES, CurrentTest, LazyNode, current_test
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.mail_insert import InsertStatement, MailLocation
from zmqcluster.stores.row_store import InboxRange, Letter
from zmqcluster.stores.store import Key
from zmqcluster.support.forks import reset_in_child
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.system.threads import ThreadExecutor
lazy from zmqcluster.durable.mail.transactional.django_adapter import DjangoTransaction
lazy from zmqcluster.durable.mail.transactional.psycopg_adapter import AsyncPsycopgTransaction, PsycopgTransaction
lazy from zmqcluster.durable.mail.transactional.sqlalchemy_adapter import AlchemyTransaction, AsyncAlchemyTransaction

log = logging.getLogger("zmqcluster.durable")

Find = Callable[[], Coroutine[Any, Any, MailLocation]]
OUTBOX: NodeKey[LetterMaker] = NodeKey("workers.outbox")
POLLED_MAX = 1_000  # letters; further ones are left to the scan
POLL_PAUSES_S = (0.001, 0.002, 0.005, 0.02, 0.05, 0.2, 0.5, 1.0)
NO_STORE = "enqueue.using() needs the store of the nodes: set store= or ZMQCLUSTER_STORE here too. Nothing was sent"
WEAKER = (
    "%r cannot join your transaction, so enqueue.using() sends after the commit. A process that is killed between the "
    "two loses the message. In production, keep the store in the PostgreSQL database of your tables"
)

OTHER_DATABASE = (
    "the connection in using() is not to the database of {!r}, so no worker would get the message. Keep the store in "
    "the database of your tables. Nothing was sent"
)
NO_RIGHTS = (
    "the role of the connection in using() needs INSERT on zmqcluster_mail, SELECT on zmqcluster_store, and USAGE on "
    "their schema in {!r}. Nothing was sent"
)
PROBLEMS = {"42P01": OTHER_DATABASE, "3F000": OTHER_DATABASE, "42501": NO_RIGHTS}  # by SQLSTATE
NO_HOOK = (
    "{!r} cannot join your transaction, and the connection in using() does not report its commit. Keep the store in "
    "the same PostgreSQL database, or use Django's atomic() or a Session that is bound to an Engine. Nothing was sent"
)
LOST = "a transaction is committed, but its message to %s %r may be lost: %s"
LATE = "a transaction is committed, and its message to %s %r still waits for the store"

NOT_SENT = "enqueue.using() has sent nothing: this process cannot reach its store, or the loop of its node is blocked."

UNKNOWN = (
    "using() takes a connection or alias of Django, a Session or Connection of SQLAlchemy, or a connection of "
    "psycopg 3; not an object of type {0.__module__}.{0.__qualname__}. Nothing was sent"
)

NO_NODE = (
    "enqueue.using() finds no node for the workers {!r} in this process. Write cluster = zc.client(workers) in a "
    "module that is imported before. Nothing was sent"
)

SCHEDULERS: WeakValueDictionary[str, Scheduler] = WeakValueDictionary()  # by kind


def current_outbox(wakers: Wakers) -> LetterMaker:
    """Return the outbox of the running node. Raises ConfigError if the node's store has no mail."""
    node_local = current_scheduler().node_local
    return node_local.get(OUTBOX) or node_local.setdefault(OUTBOX, LetterMaker(wakers))


class LetterMaker:
    """The part of a send that runs on the node: it finds the table of letters, and makes letters with unique ids."""

    def __init__(self, wakers: Wakers) -> None:
        if node().store is None:
            raise ConfigError(NO_STORE)
        self._scheduler, self._writer = current_scheduler(), current_writer()
        self.store = self._writer.store
        self.wakers = wakers
        if not self._writer.stages.may_have_rows:
            raise ConfigError(f"{self.store!r} cannot hold messages to workers: use SQLite or PostgreSQL")
        self._find: Find | None = getattr(self.store, "locate_mail", None)
        self._table: MailLocation | None = None
        self._finding: asyncio.Future[MailLocation | Exception] | None = None
        self._life = secrets.randbits(63)  # forked nodes may have the same name
        self._clock = [0, 0]
        self._polled_count = 0
        if self._find is None and not self._scheduler.virtual:
            log.warning(WEAKER, self.store)

    async def table(self) -> MailLocation | None:
        """Return where the store keeps letters; None unless it is PostgreSQL.

        The caller may hold the lock of SQLite, so that is not read.
        """
        if self._find is None or self._table is not None:
            return self._table
        if self._finding is None or self._finding.done():
            self._finding = self._scheduler.loop.create_future()
            self._scheduler.spawn(self._look_up(self._find, self._finding))
        found = await asyncio.shield(self._finding)
        if isinstance(found, Exception):
            raise found
        return found

    async def _look_up(self, find: Find, found: asyncio.Future[MailLocation | Exception]) -> None:
        """Find the table in a process that outlasts the callers, whose transactions may hold all pooled connections."""
        try:
            await self._writer.read(Key(KIND, ""))  # before a load, it compares its store with those of its peers
            self._table = await find()
            found.set_result(self._table)
        except Exception as error:
            found.set_result(error)

    def table_now(self, timeout_s: float | None) -> MailLocation | None:
        """As ``table``, for a caller that uses a blocking driver on the node's loop."""
        if self._find is not None and self._table is None:
            with ThreadExecutor(1, "zmqcluster-store") as thread:
                self._table = thread.submit(asyncio.run, asyncio.wait_for(self._find(), timeout_s)).result()
        return self._table

    def forget_table(self) -> None:
        """Have the next send find the table again, because the store may have been replaced or moved."""
        self._table = None

    def new_letter(self, to: Key, body: Body, delay_s: float) -> Letter:
        """Return a letter with this node's next id. Raises ConfigError and InboxFull."""
        self._writer.check_stores()
        self.wakers.admit(to)
        clock = self._writer.clock
        sender = Key(SENDER_KIND, self._scheduler.node)
        due_ms = clock.unix_ms_after(delay_s) if delay_s else 0
        return new_letter(sender, self._life, self._clock, to, body, clock.unix_ms(), due_ms)

    def call_soon(self, method: Callable[..., None], *arguments: object) -> None:
        """Call a method from any thread, unless the node has stopped."""

        def call() -> None:
            if self._scheduler.process_count and not self._scheduler.has_left:
                method(*arguments)

        with suppress(RuntimeError):  # the loop is closed
            self._scheduler.loop.call_soon_threadsafe(call, context=self._scheduler.context)

    def poll(self, letter: Letter) -> None:
        """Hint when the letter appears in the store: its library has no hook."""
        if self._polled_count < POLLED_MAX:
            self._polled_count += 1
            self._scheduler.spawn(self._poll(letter))

    async def _poll(self, letter: Letter) -> None:
        wanted = InboxRange(letter.to, letter.due_ms or 0, 1, after=letter.id[:-1])
        try:
            for pause_s in POLL_PAUSES_S:
                await asyncio.sleep(pause_s)
                page = await self._writer.queries.ask(self._writer.row_store.read_mail, wanted)
                if page.items and page.items[0].id == letter.id:
                    self.wakers.on_inserted(letter)
                    return
        except (ClusterError, OSError):
            return  # the state writer has logged the error
        finally:
            self._polled_count -= 1


class OtherDatabase(ConfigError):
    """The connection is not to the database of the store. Its transaction is still usable."""


@dataclass(frozen=True, slots=True, repr=False)
class PendingLetter:
    """A letter between its creation on the node and the commit of the user's transaction. Any thread may hold it."""

    outbox: LetterMaker
    table: MailLocation | None
    letter: Letter

    @contextmanager
    def inserting(self, table: MailLocation, transaction: Transaction) -> Iterator[InsertStatement]:
        """Yield the INSERT, and turn errors of the setup into ConfigError.

        Other errors stay those of the library, for the caller's retries.
        """
        if not transaction.is_postgres:
            raise OtherDatabase(OTHER_DATABASE.format(self.outbox.store))
        try:
            yield table.insert(self.letter)
        except Exception as error:
            problem = PROBLEMS.get(_sqlstate(error) or _sqlstate(error.__cause__))
            if problem is None:
                raise
            self.outbox.call_soon(self.outbox.forget_table)
            raise ConfigError(problem.format(self.outbox.store) + ", and the transaction is aborted") from error

    def on_executed(self, transaction: Transaction, is_written: bool) -> None:
        """Arrange the hint for the time after the commit. Raises OtherDatabase if the INSERT has written nothing."""
        outbox = self.outbox
        letter = self.letter._replace(body=b"")
        if not is_written:
            outbox.call_soon(outbox.forget_table)
            raise OtherDatabase(OTHER_DATABASE.format(outbox.store))
        if not transaction.on_commit(partial(outbox.call_soon, outbox.wakers.on_inserted, letter)):
            outbox.call_soon(outbox.poll, letter)

    # --- a store that is not PostgreSQL

    def send_after(self, transaction: Transaction) -> None:
        if not transaction.on_commit(self._send):
            raise OtherDatabase(NO_HOOK.format(self.outbox.store))

    def _send(self) -> None:
        """Enqueue the letter after the user's commit.

        This raises nothing, because the caller would take that for a rollback, and later hooks would not run.
        """
        to = self.letter.to
        try:
            if is_on_node():
                current_scheduler().spawn(self._enqueue())
                return
            loop = running_loop(to.kind) or lazy_node(to.kind)._loop()
            sent = asyncio.run_coroutine_threadsafe(self._enqueue(), loop)
            if asyncio._get_running_loop() is None:
                sent.result(DEFAULT_TIMEOUT_S)
        except TimeoutError:
            log.warning(LATE, *to)
        except Exception as error:
            log.error(LOST, *to, error)

    async def _enqueue(self) -> None:
        letter = self.letter
        try:
            delay_s = max(0, (letter.due_ms or 0) - wall_clock().unix_ms()) / 1000
            await current_enqueuer(self.outbox.wakers).commit(letter.to, body_of(letter), delay_s, None)
        except Exception as error:
            log.error(LOST, *letter.to, error)
        except BaseException:
            log.error(LOST, *letter.to, "the node has stopped")
            raise


def _sqlstate(error: BaseException | None) -> str:
    """Return the code of a driver's error, or an empty string."""
    match getattr(error, "args", ()):
        case [{"C": str(code)}]:  # pg8000 has the fields of the server's ErrorResponse
            return code
        case _:
            return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or ""


@dataclass(frozen=True, slots=True, repr=False)
class TransactionalSend:
    """One call of ``enqueue.using(connection)``. Only the caller's thread or task uses the connection.

    ``timeout_s`` bounds the wait for the node. The INSERT has the timeouts of its connection.
    """

    to: Key
    new_body: Callable[[], Body]
    delay_s: float
    timeout_s: float | None
    wakers: Wakers

    def run(self, transaction: SyncTransaction) -> None:
        transaction.begin()
        pending = self._ask_node()
        if pending.table is None:
            pending.send_after(transaction)
            return
        with pending.inserting(pending.table, transaction) as insert:
            pending.on_executed(transaction, transaction.execute(insert))

    async def arun(self, transaction: AsyncTransaction) -> None:
        pending = await self._await_node()
        await transaction.begin()
        if pending.table is None:
            pending.send_after(transaction)
            return
        with pending.inserting(pending.table, transaction) as insert:
            pending.on_executed(transaction, await transaction.execute(insert))

    def _ask_node(self) -> PendingLetter:
        loop = running_loop(self.to.kind) or lazy_node(self.to.kind)._loop()
        with self._as_call_timeout():
            if is_on_node():
                return self._pending(current_outbox(self.wakers).table_now(self.timeout_s))
            answer = asyncio.run_coroutine_threadsafe(self._prepare(), loop)
            try:
                return answer.result(self.timeout_s)
            finally:
                answer.cancel()

    async def _await_node(self) -> PendingLetter:
        loop = running_loop(self.to.kind) or await lazy_node(self.to.kind)._loop_soon()
        with self._as_call_timeout():
            async with asyncio.timeout(self.timeout_s):
                if is_on_node():
                    return await self._prepare()
                return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._prepare(), loop))

    @contextmanager
    def _as_call_timeout(self) -> Iterator[None]:
        try:
            yield
        except TimeoutError:
            error = CallTimeout(f"the inbox of {self.to.kind} {self.to.name!r}", self.timeout_s or 0.0)
            error.add_note(NOT_SENT)
            raise error from None

    # --- on the node

    async def _prepare(self) -> PendingLetter:
        return self._pending(await current_outbox(self.wakers).table())

    def _pending(self, table: MailLocation | None) -> PendingLetter:
        outbox = current_outbox(self.wakers)
        return PendingLetter(outbox, table, outbox.new_letter(self.to, self.new_body(), self.delay_s))


def transaction_of(given: Any, name: str) -> SyncTransaction | AsyncTransaction:
    """Return the adapter for a connection, without importing a library that the program has not imported.

    ``name`` is that of the send, for errors. Raises ConfigError.
    """
    if _is(given, "sqlalchemy.orm", "scoped_session") or _is(given, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        given = given()
    is_async = _is(given, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection")
    if is_async or _is(given, "sqlalchemy.orm", "Session") or _is(given, "sqlalchemy", "Connection"):
        return AsyncAlchemyTransaction(given, name) if is_async else AlchemyTransaction(given, name)
    if _is(given, "psycopg", "Connection", "AsyncConnection"):
        return PsycopgTransaction(given) if _is(given, "psycopg", "Connection") else AsyncPsycopgTransaction(given)
    if _is_of_django(given):
        return DjangoTransaction(given)
    raise ConfigError(UNKNOWN.format(type(given)))


def _is_of_django(given: object) -> bool:
    if "django.db" not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return False
    is_proxy = _is(given, "django.utils.connection", "ConnectionProxy")
    return is_proxy or isinstance(given, str) or _is(given, "django.db.backends.base.base", "BaseDatabaseWrapper")


def _is(given: object, module: str, *classes: str) -> bool:
    return any(isinstance(given, getattr(sys.modules.get(module), name, ())) for name in classes)


# --- the node for code that runs outside of it


reset_in_child(SCHEDULERS.clear)


def is_on_node() -> bool:
    try:
        return _is_running(current_scheduler())
    except UsageError:
        return False


def running_loop(kind: str) -> AbstractEventLoop | None:
    """Return the loop of the node; None if ``lazy_node`` has to start one."""
    for declared in LAZY_NODES:
        declared._stop_for_django_test()
    test = current_test()
    if test is not None and not _is_hosted_by_test(kind, test):
        lazy = _client_of(kind)
        if lazy is not None:
            return lazy._loop_of_test()  # this starts the workers
    if is_on_node():
        return current_scheduler().loop
    if test is not None and (_is_hosted_by_test(kind, test) or len(_backgrounds()) != 1):
        return test.loop_with(LazyNode, partial(test.running, None, ()))
    for each in (*copy_context().values(), SCHEDULERS.get(kind)):
        if type(each) is Scheduler and _is_running(each) and each.process_count:
            return each.loop
    return next(filter(None, (each._running_loop() for each in LAZY_NODES)), None)


def lazy_node(kind: str) -> LazyNode:
    """Return the client or the ``Background`` to start for a send to this kind. Raises UsageError if there is none."""
    client = _client_of(kind)
    if client is not None:
        return client
    backgrounds = _backgrounds()
    if len(backgrounds) != 1:
        raise UsageError(NO_NODE.format(kind))
    return backgrounds[0]


def _client_of(kind: str) -> LazyNode | None:
    return next((each for each in reversed(LAZY_NODES) if kind in (each._client_kinds() or ())), None)


def _backgrounds() -> list[LazyNode]:
    return [each for each in LAZY_NODES if each._client_kinds() is None]


def _is_hosted_by_test(kind: str, test: CurrentTest) -> bool:
    scheduler = SCHEDULERS.get(kind)
    return scheduler is not None and scheduler.loop is test.loop


def _is_running(scheduler: Scheduler) -> bool:
    return scheduler.loop.is_running() and not scheduler.has_left
