"""The one way to store a *chunk* of messages. A call of ``enqueue`` is one chunk, and ``enqueue_many`` makes several.

A chunk bypasses the outbox, where it would wait for slow subscribers. Its caller hands it to the appender, which
commits the chunks of concurrent callers together. The caller keeps the time limit itself, so that the limit holds even
while the disk hangs, or the node's loop is blocked.
"""

import asyncio
from functools import partial

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.stored_queues.bus_queues import SHARED_WAIT_S, BusQueues, SharedTimer, queues_of
from zmqcluster.bus.stored_queues.group_commit import PendingMessages
from zmqcluster.bus.stored_queues.message_ids import raise_for_reused_id
from zmqcluster.core import TaskWaiter, ThreadWaiter
from zmqcluster.errors import ConfigError, EnqueueError, UsageError
from zmqcluster.support.interrupts import run_to_end


def store_in_thread(lifetime: Lifetime, chunk: PendingMessages) -> str:
    """Block until the messages are stored, and return the first id. Raises the errors of ``Bus.enqueue``."""
    attachment = lifetime.attachment()
    waiter = ThreadWaiter()
    queues = attachment.endpoint.stored_queues
    try:
        _listen(attachment, chunk, waiter)
        if isinstance(queues, BusQueues) and queues.appender.has_thread:
            _add(attachment, chunk)
        else:
            attachment.portal.call_soon(_add, attachment, chunk)
        waiter.wait(chunk.timeout_s, attachment.portal.check_of_wait())
    finally:
        run_to_end(_withdraw, attachment, chunk)
    return _first_id(attachment, chunk)


async def store_in_task(lifetime: Lifetime, chunk: PendingMessages) -> str:
    """``store_in_thread`` on any loop."""
    loop = asyncio._get_running_loop()
    if loop is None or not (attachment := lifetime.started(will_block=False)).is_open:  # else there is nothing to await
        attachment = await lifetime.async_attachment()
        loop = asyncio.get_running_loop()
    portal = attachment.portal
    queues = attachment.endpoint.stored_queues
    chunk.is_async = True
    if not isinstance(queues, BusQueues) or chunk.timeout_s <= SHARED_WAIT_S:
        return await _wait_alone(attachment, chunk, chunk.timeout_s, is_added=False)
    future = loop.create_future()
    began_s = loop.time()
    timer = queues.timers.get(loop) or SharedTimer(queues.timers, portal, loop)
    try:
        chunk.wake = partial(timer.resume, future)
        timer.add(future)
        if loop is portal.loop and queues.appender.has_thread and queues.is_open:  # a shortcut for the usual case
            queues.appender.add_to_turn(chunk)
        else:
            _add_from_task(attachment, chunk)
        await future
        if not chunk.is_finished:
            left_s = chunk.timeout_s - min(loop.time() - began_s, SHARED_WAIT_S)
            return await _wait_alone(attachment, chunk, left_s, is_added=True)
    finally:
        run_to_end(timer.remove, future)
        if not chunk.is_finished:
            run_to_end(_withdraw, attachment, chunk)
    return _first_id(attachment, chunk)


async def _wait_alone(attachment: BusAttachment, chunk: PendingMessages, left_s: float, *, is_added: bool) -> str:
    waiter = TaskWaiter()
    try:
        _listen(attachment, chunk, waiter)
        if not is_added:
            _add_from_task(attachment, chunk)
        if not chunk.is_finished:  # the appender may just have called the earlier ``wake``
            await waiter.wait(left_s, attachment.portal.check_of_wait())
    finally:
        run_to_end(_withdraw, attachment, chunk)
    return _first_id(attachment, chunk)


def _listen(attachment: BusAttachment, chunk: PendingMessages, waiter: ThreadWaiter | TaskWaiter) -> None:
    chunk.wake = waiter.wake
    attachment.portal.call_at_end(chunk.wake)


def _add_from_task(attachment: BusAttachment, chunk: PendingMessages) -> None:
    if attachment.endpoint.stored_queues is not None and attachment.portal.is_on_loop():
        _add(attachment, chunk)
    else:
        attachment.portal.call_soon(_add, attachment, chunk)


def _add(attachment: BusAttachment, chunk: PendingMessages) -> None:
    """On the node's loop, or in any thread once the appender has its own."""
    if attachment.has_ended:
        return
    try:
        appender = queues_of(attachment).appender
    except Exception as error:
        chunk.error = error
        chunk.is_finished = True
        chunk.wake()
        return
    appender.add(chunk)
    if chunk.is_withdrawn:
        appender.discard(chunk)


def _withdraw(attachment: BusAttachment, chunk: PendingMessages) -> None:
    chunk.is_withdrawn = True
    attachment.portal.forget_at_end(chunk.wake)
    if isinstance(queues := attachment.endpoint.stored_queues, BusQueues):
        queues.appender.discard(chunk)


def _first_id(attachment: BusAttachment, chunk: PendingMessages) -> str:
    """Raise unless the messages are stored, or ``dropped``."""
    may_be_stored = chunk.open_commits_count > 0
    if chunk.is_stored:
        if chunk.dropped and chunk.refuses_reuse:
            raise_for_reused_id(attachment.scope, chunk)
        return chunk.messages[0].id
    if isinstance(chunk.error, ConfigError | UsageError) and not may_be_stored:
        raise type(chunk.error)(f"{chunk.error}. The message was not stored")
    queues = attachment.endpoint.stored_queues
    problem = queues.appender.problem if isinstance(queues, BusQueues) else None
    cause = chunk.error or problem or attachment.portal.error
    text = f"the store has not answered within {chunk.timeout_s:g} s" if cause is None else str(cause)
    raise EnqueueError(chunk.messages[0].id, may_be_stored, text) from chunk.error
