"""The message *in hand*: a member of a queue has read it, and has yet to ask for the next.

When the subscription ends, that message is either handled, or a gap for another member. It depends on its *holder*,
the thread or task that has read it:

    the holder leaves the block, or closes the Bus      handled
    an exception leaves the block                       a gap; only a warning if the holder has closed the Bus before
    another thread or task ends the subscription        it waits for the holder; a gap if that takes too long
"""

from __future__ import annotations

import asyncio
import threading
from enum import Enum, auto
from typing import Any

__all__ = ["Holder", "Holders", "InHand", "current_holder"]

Holder = threading.Thread | asyncio.Task[Any]


class InHand(Enum):
    HANDLED = auto()
    FAILED = auto()
    BUSY = auto()


def current_holder() -> Holder:
    task = None
    if asyncio._get_running_loop() is not None:
        task = asyncio.current_task()
    return task or threading.current_thread()


class Holders:
    """Those who may hold a message of one subscription: the owner of its block, and whoever iterates over it.

    The caller of ``get`` does not count. It may only fetch the message, as a thread of ``asyncio.to_thread`` does.

    Attributes:
        was_closed_in_hand: one of them has closed the Bus while it had a message in hand.
    """

    def __init__(self) -> None:
        self._holders = {current_holder(): None}
        self.was_closed_in_hand = False

    def add_caller(self) -> None:
        running = {each: None for each in self._holders if _is_running(each)}
        self._holders = {**running, current_holder(): None}

    def verdict_at_close(self, closer: Holder, *, has_message: bool) -> InHand:
        """``verdict`` when the Bus closes. A holder may do so in the middle of a message, as in a signal handler."""
        self.was_closed_in_hand = has_message and closer in self._holders
        return self.verdict(closer)

    def verdict(self, closer: Holder, *, has_raised: bool = False) -> InHand:
        """Return the state of the message in hand, if there is one, when ``closer`` ends the subscription."""
        others = [each for each in self._holders if each is not closer]
        if any(map(_is_running, others)):
            return InHand.BUSY
        if has_raised or any(not isinstance(each, threading.Thread) and each.cancelled() for each in others):
            return InHand.FAILED
        return InHand.HANDLED


def _is_running(holder: Holder) -> bool:
    if isinstance(holder, threading.Thread):
        return holder.is_alive()
    return not holder.done()
