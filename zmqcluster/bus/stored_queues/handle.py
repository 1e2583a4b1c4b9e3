"""``StoredQueue`` and ``AsyncStoredQueue``: what ``bus.stored_queue(name)`` returns.

They check their arguments in the caller's thread, and control.py does the work on the node's loop.
"""

from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any

from zmqcluster.bus.awaits import MustAwait, refuse_await, require_await
from zmqcluster.bus.checks import checked_name, checked_timeout
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.portal import PortalCall
from zmqcluster.bus.shared_docstrings import documented_like
from zmqcluster.bus.stored_queues.control import QueueControl
from zmqcluster.bus.stored_queues.enqueue_many import refuse_table
from zmqcluster.bus.stored_queues.message_ids import check_storable, checked_id, checked_ids
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.stores.queues.progress import MessageStatus, QueueCounts

type ControlMethod[T] = Callable[..., Coroutine[Any, Any, T]]


class StoredQueueHandle:
    """What the blocking and the asynchronous class share."""

    def __init__(self, lifetime: Lifetime, name: str) -> None:
        self.name = checked_name(name, "the name of a queue")
        check_storable(lifetime.scope, self.name)
        self._lifetime = lifetime

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r} in {self._lifetime.scope!r}>"

    def _new_call[T](self, attachment: BusAttachment, method: ControlMethod[T], *arguments: object) -> PortalCall[T]:
        if method is QueueControl.join and self._is_own_handler(attachment):
            raise UsageError(f"a handler of the queue {self.name!r} cannot join it: it would wait for its own message")
        return PortalCall(attachment.portal, partial(method, QueueControl(attachment, self.name), *arguments))

    def _is_own_handler(self, attachment: BusAttachment) -> bool:
        handlers = attachment.endpoint.handlers
        calling = [] if handlers is None else handlers.calling()
        definitions = [getattr(each, "definition", None) for each in calling]  # only consumers have one
        return any(each is not None and each.name == self.name for each in definitions)


class StoredQueue(StoredQueueHandle):
    """Inspects and controls one stored queue. ``Bus.stored_queue`` returns it.

    Each method raises ``ConfigError`` if the queue does not exist, which is the case until its first ``consume``.
    All except ``join`` raise ``NoConnectionError`` if the store is unreachable for 30 seconds, or does not confirm a
    change. The change may then have been made, and it is safe to repeat the call.

    Attributes:
        name: The name of the queue.
    """

    def counts(self) -> QueueCounts:
        """Count the waiting, delayed, running and failed messages of this queue.

        The counts are exact, so the time that this takes grows with the backlog.

        Returns:
            A named tuple with the fields ``waiting``, ``delayed``, ``running`` and ``failed``.
        """
        refuse_await("queue.counts()")
        return self._call(QueueControl.counts)

    def join(self, timeout_s: float | None = None, *, ids: Iterable[str] | None = None) -> QueueCounts:
        """Wait until no message of this queue, or none with one of ``ids``, is waiting, delayed or running.

        It also returns when any dead letter has stopped an ordered queue, and then the counts show what is left. It
        notices the end within a second. This program does not have to be a consumer. If the store is unreachable, it
        logs a warning every 30 seconds and keeps waiting.

        Example::

            ids = bus.enqueue_many("documents.new", ["a.pdf", "b.pdf"])
            counts = bus.stored_queue("workers").join(ids=ids)
            has_succeeded = not any(counts)  # nothing has failed, or is left in a stopped queue

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to no limit. With 0, the queue is checked once.
                A store that does not answer can extend the wait by two seconds. With ``ids``, a count of the messages
                is always completed, which takes several seconds for a million ids.
            ids: The ids of the messages to wait for, such as the result of ``enqueue_many``. By default it waits for
                the whole queue. An id whose message may have expired counts as finished, and a warning is logged.
        Returns:
            The final counts of the queue, or of the messages with these ids. ``failed`` is the number of dead letters.
        Raises:
            TimeoutError: The messages have not finished in time. The error says what is left. Consumers continue.
            ConfigError: ``ids`` is a single string, or contains something that is not an id. Or this queue has never
                had one of the messages, as after a typo in its id or topic, or with the ids of another queue.
            UsageError: The caller is a handler of this queue, which could wait for itself.
        """
        refuse_await("queue.join()")
        return self._call(QueueControl.join, *_join_arguments(timeout_s, ids))

    def status(self, id: str) -> MessageStatus | None:
        """Look up the state of one message in this queue.

        Args:
            id: The id that ``enqueue`` has returned. It selects the messages with that id in all topics.
                The least finished of them decides.
        Returns:
            ``"delayed"``, ``"waiting"``, ``"running"`` or ``"failed"``. It is ``"done"`` if the message is still
            retained and this queue has nothing left to do for it: it was acknowledged or removed, or the queue never
            had it. It is None if the id is unknown, or the message is no longer retained.
        """
        refuse_await("queue.status(id)")
        return self._call(QueueControl.status, checked_id(id))

    def cancel(self, id: str) -> bool:
        """Remove a waiting, delayed or failed message from this queue. Other queues still get the message.

        The id stays in use while the message is retained, so give a rescheduled message a new id. If the message's
        last attempt has timed out or lost its lease, a warning is logged, because that attempt may still take effect.

        Args:
            id: The id that ``enqueue`` has returned. It selects the messages with that id in all topics.
        Returns:
            True if a message was removed. False if it is running, done or unknown.
        """
        refuse_await("queue.cancel(id)")
        return self._call(QueueControl.cancel, checked_id(id))

    def retry(self, id: str) -> bool:
        """Run a failed message again, with all its attempts. A message that waits for a retry also starts over now.

        Args:
            id: The id that ``enqueue`` has returned. It selects the messages with that id in all topics.
        Returns:
            True if a message was changed. False if it is running, done or unknown, or has had no attempt yet.
        """
        refuse_await("queue.retry(id)")
        return self._call(QueueControl.retry, checked_id(id))

    def purge(self) -> int:
        """Remove all waiting and delayed messages from this queue, as ``cancel`` does for one.

        Running and failed messages stay. A large backlog is removed in many short transactions, during which
        consumers can still fetch the remaining messages.

        Returns:
            The number of messages that were removed.
        """
        refuse_await("queue.purge()")
        return self._call(QueueControl.purge)

    def _call[T](self, method: ControlMethod[T], *arguments: object) -> T:
        return self._new_call(self._lifetime.attachment(), method, *arguments).result()


@documented_like(StoredQueue)
class AsyncStoredQueue(StoredQueueHandle):
    """Inspects and controls one stored queue. ``AsyncBus.stored_queue`` returns it, and its methods must be awaited.

    See ``StoredQueue``.
    """

    def counts(self) -> Coroutine[Any, Any, QueueCounts]:
        """Count the waiting, delayed, running and failed messages of this queue.

        See ``StoredQueue.counts``.
        """
        require_await("queue.counts()")
        return MustAwait(self._call(QueueControl.counts), "queue.counts()")

    def join(
        self, timeout_s: float | None = None, *, ids: Iterable[str] | None = None
    ) -> Coroutine[Any, Any, QueueCounts]:
        """Wait until no message of this queue, or none with one of ``ids``, is waiting, delayed or running.

        See ``StoredQueue.join``.
        """
        require_await("queue.join()")
        return MustAwait(self._call(QueueControl.join, *_join_arguments(timeout_s, ids)), "queue.join()")

    def status(self, id: str) -> Coroutine[Any, Any, MessageStatus | None]:
        """Look up the state of one message in this queue.

        See ``StoredQueue.status``.
        """
        require_await("queue.status(id)")
        return MustAwait(self._call(QueueControl.status, checked_id(id)), "queue.status(id)")

    def cancel(self, id: str) -> Coroutine[Any, Any, bool]:
        """Remove a waiting, delayed or failed message from this queue. Other queues still get the message.

        See ``StoredQueue.cancel``.
        """
        require_await("queue.cancel(id)")
        return MustAwait(self._call(QueueControl.cancel, checked_id(id)), "queue.cancel(id)")

    def retry(self, id: str) -> Coroutine[Any, Any, bool]:
        """Run a failed message again, with all its attempts. A message that waits for a retry also starts over now.

        See ``StoredQueue.retry``.
        """
        require_await("queue.retry(id)")
        return MustAwait(self._call(QueueControl.retry, checked_id(id)), "queue.retry(id)")

    def purge(self) -> Coroutine[Any, Any, int]:
        """Remove all waiting and delayed messages from this queue, as ``cancel`` does for one.

        See ``StoredQueue.purge``.
        """
        require_await("queue.purge()")
        return MustAwait(self._call(QueueControl.purge), "queue.purge()")

    async def _call[T](self, method: ControlMethod[T], *arguments: object) -> T:
        return await self._new_call(await self._lifetime.async_attachment(), method, *arguments).outcome()


def _join_arguments(timeout_s: object, ids: object) -> tuple[float, list[str] | None]:
    if isinstance(timeout_s, Iterable):
        raise ConfigError("the first argument of join is timeout_s. To wait for some messages, write join(ids=ids)")
    if ids is None:
        return checked_timeout(timeout_s), None
    refuse_table(ids, "ids", "join")
    if isinstance(ids, str | bytes) or not isinstance(ids, Iterable):
        raise ConfigError(
            f"ids of join is a list or another iterable of ids, and cannot be of type {type(ids).__name__}. "
            "For a single message, write join(ids=[id])"
        )
    return checked_timeout(timeout_s), list(dict.fromkeys(checked_ids(ids)))
