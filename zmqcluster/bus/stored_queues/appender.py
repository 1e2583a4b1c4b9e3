"""``Appender``: group commit for the messages that one Bus enqueues. Those that arrive during a commit share the next.

    caller ──> queue ──> the appender's thread commits ──> the node's loop announces the commit: see group_commit.py

It finds the queues of each topic in a copy of the scope's definitions. The store refuses a commit if that is stale.
A commit is retried until its callers give up. The ids keep a retry from storing a message twice.

The thread works only while there is such a copy. Otherwise the node's loop takes over: it backs off after a failure,
opens the store, and reads the definitions. It also checks a message without a queue: see ``StoreCheck``.
With the test kit's store there is no thread, and the loop also commits.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from math import inf

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.peer_wait import wait_for_peers
from zmqcluster.bus.stored_queues.group_commit import Announcer, GroupCommit, PendingMessages, QueueMatcher
from zmqcluster.bus.stored_queues.node_queues import NodeQueues
from zmqcluster.errors import ConfigError
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.backoff import retry_pause_s
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.stores.queues.appending import Appended, append_probe
from zmqcluster.stores.queues.database import SHORT_LOCK_S, NotCommitted, StatementTimeout
from zmqcluster.stores.queues.definitions import read_scope
from zmqcluster.support.end_of_loop import outlast_end_of_loop
from zmqcluster.support.system.threads import Thread

BATCH_MAX = 1_000
BATCH_BYTES_MAX = 4 * 2**20
PAUSE_S_MIN = 0.0005  # after a commit. A producer that has not sent its next message by then has paused

WAIT_SHARE = 0.5  # of a caller's ``timeout_s``. The rest is for its commit
OTHER_STORE = (
    "{store!r} has no queue for the topic {topic!r}, and {peer} consumes from another store, so that program would "
    "never get the message. Give all programs of Bus({scope!r}) the same store: a relative path depends on the working "
    "directory, and a file serves only one host"
)


class Appender:
    """It starts its thread at the first message.

    Attributes:
        has_thread: from now on, any thread may call ``add``.
        problem: the failure that is being retried, if there is one.
    """

    def __init__(self, attachment: BusAttachment, queues: NodeQueues) -> None:
        self.has_thread = False
        self.problem: OSError | None = None
        self._queues = queues
        self._database = queues.store.synced
        self._portal = attachment.portal
        self._scope = attachment.scope
        self._announcer = Announcer(attachment, queues)
        self._check = StoreCheck(attachment, queues)
        self._publisher = self._queues.node.scheduler.node
        self._calls: set[PendingMessages] = set()  # whose callers wait
        self._waiting: deque[PendingMessages] = deque()  # for a commit
        self._calls_of_turn: list[PendingMessages] = []  # the thread must not see them until the loop's turn has ended
        self._signal = threading.Lock()  # a release wakes the thread
        self._signal.acquire()
        self._must_thread_end = False
        self._matcher: QueueMatcher | None = None
        self._count_max = BATCH_MAX
        self._failed_count = 0
        self._pause_s = 0.0  # before the next attempt
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        attachment.portal.call_at_end(self._end_thread)  # even if the loop has gone

    # --- for callers. Ctrl-C may interrupt them anywhere, so these methods wait for no lock.

    def add(self, pending: PendingMessages) -> None:
        """On the node's loop, unless it ``has_thread``."""
        if self.has_thread and pending.is_async and self._portal.is_on_loop():
            self.add_to_turn(pending)
            return
        self._calls.add(pending)
        self._waiting.append(pending)
        if self.has_thread:
            self._signal_thread()
        else:
            self._start_task()

    def add_to_turn(self, pending: PendingMessages) -> None:
        """``add`` on the node's loop, once it ``has_thread``. The tasks of one turn of the loop share a commit."""
        self._calls.add(pending)
        if not self._calls_of_turn:
            self._portal.call_soon(self._hand_over_turn)
        self._calls_of_turn.append(pending)

    def discard(self, pending: PendingMessages) -> None:
        self._calls.discard(pending)

    def _signal_thread(self) -> None:
        with suppress(RuntimeError):  # it has been signalled already
            self._signal.release()

    def _end_thread(self) -> None:
        self._must_thread_end = True
        self._signal_thread()

    # --- on the node's loop

    async def wait_for_calls(self, limit_s: float) -> None:
        await wait_until(lambda: not self._calls, limit_s)

    def stop(self) -> None:
        self._is_stopped = True
        self._end_thread()
        if self._task is not None:
            self._task.cancel()
        self._announcer.stop()

    def _hand_over_turn(self) -> None:
        calls, self._calls_of_turn = self._calls_of_turn, []
        self._waiting.extend(calls)
        self._signal_thread()

    def _start_task(self) -> None:
        if not self._is_stopped and (self._task is None or self._task.done()):
            scheduler = self._queues.node.scheduler
            self._task = scheduler.loop.create_task(self._work_on_loop(), context=scheduler.context.copy())
            if not scheduler.virtual:
                outlast_end_of_loop(self._task)  # a handler that finishes then may still enqueue

    async def _work_on_loop(self) -> None:
        while self._waiting:
            if self._matcher is None:
                await self._read_definitions()
            elif self.has_thread or self._start_thread():
                self._signal_thread()
                return
            elif (commit := self._next_commit(self._matcher)) is not None:
                try:
                    appended = await self._database.run(commit, SHORT_LOCK_S)
                except Exception as error:
                    self._on_failed(commit, error)
                else:
                    self._on_answer(commit, appended)

    async def _read_definitions(self) -> None:
        """After a failure, this also makes sure that the store accepts writes before any message is sent again."""
        if self._pause_s:
            await asyncio.sleep(self._pause_s)
            self._pause_s = 0.0
            self._put_back(self._take_all())
            if not self._waiting:
                return
        try:
            await self._queues.open(self._scope)
            self._queues.wakeups.seek_consumers(self._scope)
            checks = [append_probe(self._scope)] if self._failed_count else []
            version, definitions = await read_scope(self._database, self._scope, *checks)
        except OSError as problem:
            self._on_outage(problem)
        except Exception as error:
            self._refuse(self._take_all(), error)
        else:
            matcher = QueueMatcher(definitions.values(), version)
            if refused := await self._check.run(list(self._waiting.copy()), matcher):
                self._put_back([each for each in self._take_all() if each not in refused])
                for pending, refusal in refused.items():
                    self._refuse([pending], refusal)
            self._matcher = matcher

    def _start_thread(self) -> bool:
        if self._database.can_block:
            try:
                Thread(target=self._work_in_thread, name="zmqcluster-enqueue", daemon=True).start()
                self.has_thread = True
            except PythonFinalizationError:  # too late for a thread, so the loop does the work
                pass
            except RuntimeError as error:
                self._refuse(self._take_all(), error)
        return self.has_thread

    # --- in the thread

    def _work_in_thread(self) -> None:
        while not self._must_thread_end:
            self._wait_for_signal()
            while self._waiting and (matcher := self._matcher) is not None:
                if (commit := self._next_commit(matcher)) is not None:
                    self._commit_in_thread(commit)
            if self._waiting and self._matcher is None:
                self._portal.call_soon(self._start_task)

    def _wait_for_signal(self) -> None:
        if self._announcer.needs_wake_up:
            if self._signal.acquire(timeout=PAUSE_S_MIN):
                return
            self._announcer.wake_loop()
        self._signal.acquire()

    def _commit_in_thread(self, commit: GroupCommit) -> None:
        try:
            appended = self._database.run_blocking(commit, SHORT_LOCK_S)
        except Exception as error:
            self._on_failed(commit, error)
        else:
            self._on_answer(commit, appended)

    # --- in the thread or on the loop, whichever has the work. To drop the matcher hands it over, so that comes last.

    def _next_commit(self, matcher: QueueMatcher) -> GroupCommit | None:
        """Return None, and drop the matcher, if the first call has to be checked."""
        calls = []
        count = size_bytes = 0
        while self._waiting and count < self._count_max and size_bytes < BATCH_BYTES_MAX:
            pending = self._waiting[0]
            if not matcher.recent.get(pending.topic) and self._check.is_due(pending, matcher):
                break
            calls.append(self._waiting.popleft())
            count += len(pending.messages)
            size_bytes += pending.size_bytes
        if not calls:
            self._matcher = None
            return None
        wake_early = self._announcer.wake_early if self.has_thread else None
        return GroupCommit(self._scope, self._publisher, matcher, calls, wake_early)

    def _take_all(self) -> list[PendingMessages]:
        return [self._waiting.popleft() for _ in range(len(self._waiting))]

    def _put_back(self, calls: list[PendingMessages]) -> None:
        self._waiting.extendleft([each for each in reversed(calls) if not each.is_withdrawn])

    def _on_answer(self, commit: GroupCommit, appended: Appended | None) -> None:
        if appended is None:  # the definitions are stale
            commit.on_rolled_back()
            self._put_back(commit.calls)
            self._matcher = None
            return
        self.problem = None
        self._failed_count = 0
        self._count_max = min(2 * self._count_max, BATCH_MAX)
        announcement = commit.on_committed(appended)
        if not self.has_thread:
            self._announcer.announce(announcement, partial(self._wake, commit.sent))
        elif not commit.has_async_caller and self._announcer.can_defer(announcement):
            self._announcer.defer(announcement)
            self._wake(commit.sent)
        else:
            self._announcer.announce_soon(announcement, partial(self._wake, commit.sent))

    def _on_failed(self, commit: GroupCommit, error: Exception) -> None:
        if isinstance(error, NotCommitted | ConfigError):
            commit.on_rolled_back()
        if not isinstance(error, OSError) and len(commit.calls) == 1:
            self._refuse(commit.calls, error)
            return
        # One message may be at fault, or the commit may be too large for the server's statement_timeout.
        self._count_max = max(len(commit.calls) // 2, 1)
        if isinstance(error, StatementTimeout) and len(commit.calls) == 1:
            self._waiting.extend(commit.calls)  # it may never succeed, so the other callers go first
        else:
            self._put_back(commit.calls)
        if isinstance(error, OSError):
            self._on_outage(error)

    def _on_outage(self, problem: OSError) -> None:
        self.problem = problem
        self._failed_count += 1
        self._pause_s = retry_pause_s(self._failed_count)
        self._matcher = None

    def _refuse(self, calls: list[PendingMessages], error: Exception) -> None:
        for pending in calls:
            pending.error = error
        self._wake(calls)

    def _wake(self, calls: Iterable[PendingMessages]) -> None:
        for pending in calls:
            self._calls.discard(pending)
            pending.is_finished = True
            pending.wake()


# --- the check of the store
#
# A producer's messages are refused if the producer has opened another store than its consumers.
#
# That happens if a relative path meets another working directory. A message is refused if no queue of the producer's
# store matches it, while a connected program of its scope consumes from another store. A message with a queue is always
# stored, so a consumer that has the wrong store does not stop the producers that have the right one.
#
# A script may enqueue before it has heard from any peer. So the first message without a queue waits for their answers.


class StoreCheck:
    """Finds out whether the peers of one appender consume from another store."""

    def __init__(self, attachment: BusAttachment, queues: NodeQueues) -> None:
        self._scope = attachment.scope
        self._topics = attachment.endpoint.topics
        self._queues = queues
        self._has_asked = False

    def is_due(self, pending: PendingMessages, matcher: QueueMatcher) -> bool:
        """In any thread: return whether a call has to pass ``run`` before its commit."""
        if pending.is_store_checked or matcher.matching(pending.topic):
            return False
        return not self._has_asked or self._queues.wakeups.consumer_of_other_store(self._scope) is not None

    async def run(self, calls: list[PendingMessages], matcher: QueueMatcher) -> dict[PendingMessages, ConfigError]:
        """On the node's loop: return the calls to refuse. ``matcher`` has just been read from the store."""
        due = [each for each in calls if self.is_due(each, matcher)]
        if due and not self._has_asked:
            await self._ask_peers(WAIT_SHARE * min(each.timeout_s for each in calls))
            self._has_asked = True
        for pending in due:
            pending.is_store_checked = True
        if (peer := self._queues.wakeups.consumer_of_other_store(self._scope)) is None:
            return {}
        names = {"store": self._queues.store, "peer": program_name(peer), "scope": self._scope}
        return {each: ConfigError(OTHER_STORE.format(topic=each.topic, **names)) for each in due}

    async def _ask_peers(self, limit_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(None if limit_s == inf else limit_s):
                await wait_for_peers(self._topics, lambda: self._topics.addressing.links, ask=_exchange, connect_s=inf)


async def _exchange(link: Link) -> None:
    """Return when the peer has named its store. A process does that, and may run only after the first answer."""
    for _ in range(2):
        await asyncio.shield(link.marks.round_trip())
