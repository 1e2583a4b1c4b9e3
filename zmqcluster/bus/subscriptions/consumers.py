"""Acknowledgements in a queue: what becomes of the last message that a member has read when its subscription ends.

A *consumer* is a thread or task that reads the subscription. It acknowledges a message by asking for the next one.
At the end, the message that is still unacknowledged either counts as handled, or is a gap for another member:

    the consumer leaves the block                       handled
    an exception leaves the block                       a gap
    the consumer closes the Bus inside the block        a gap, because nobody could be told if it failed afterwards
    another thread or task ends the subscription        it waits for the consumer; a gap if that takes too long
"""

import asyncio
import threading
from enum import Enum, auto
from typing import Any

from zmqcluster.support.system.threads import is_running

Consumer = threading.Thread | asyncio.Task[Any]


class AckState(Enum):
    HANDLED = auto()
    FAILED = auto()
    BUSY = auto()


def current_consumer() -> Consumer:
    task = None
    if asyncio._get_running_loop() is not None:
        task = asyncio.current_task()
    return task or threading.current_thread()


class Consumers:
    """Those who may hold a message of one subscription: the owner of its block, and whoever iterates over it.

    The caller of ``get`` does not count. It may only fetch the message, as a thread of ``asyncio.to_thread`` does.
    """

    def __init__(self) -> None:
        self._consumers = {current_consumer(): None}

    def add_caller(self) -> None:
        running = {each: None for each in self._consumers if _is_running(each)}
        self._consumers = {**running, current_consumer(): None}

    def ack_state_at_close(self, closer: Consumer) -> AckState:
        """``ack_state`` when the Bus closes. A consumer may do so during a message, as in a signal handler."""
        return self.ack_state(closer, may_fail=closer in self._consumers)

    def ack_state(self, closer: Consumer, *, may_fail: bool = False) -> AckState:
        """Return the state of the unacknowledged message, if there is one, when ``closer`` ends the subscription."""
        others = [each for each in self._consumers if each is not closer]
        if any(map(_is_running, others)):
            return AckState.BUSY
        if may_fail or any(not isinstance(each, threading.Thread) and each.cancelled() for each in others):
            return AckState.FAILED
        return AckState.HANDLED


def _is_running(consumer: Consumer) -> bool:
    if isinstance(consumer, threading.Thread):
        return is_running(consumer)
    return not consumer.done()
