"""Reference Mailbox: a queue of messages with an optional bound. See _core.pyx."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from zmqcluster.errors import ConfigError, MailboxFull


class Mailbox:
    """A queue of messages in the order of their arrival.

    Args:
        bound: the most messages it can hold; None for no bound.
        policy: of a full mailbox: ``drop_new``, ``drop_old`` (the first message) or ``refuse``.
    Raises:
        ConfigError: the bound is not a whole number from 1, or the policy is unknown.
    """

    POLICIES = ("drop_new", "drop_old", "refuse")

    def __init__(self, bound: int | None = None, policy: str = "drop_new") -> None:
        if bound is not None and (type(bound) is not int or bound < 1):
            raise ConfigError(f"the bound of a mailbox is a whole number from 1, or None, not {bound!r}")
        if policy not in self.POLICIES:
            raise ConfigError(f"the policy of a mailbox is one of {self.POLICIES}, not {policy!r}")
        self.bound, self.policy = bound, policy
        self._messages: deque[object] = deque()

    def put(self, message: object) -> bool:
        """Append ``message``; return False if a message, this one or the oldest, was dropped.

        Raises:
            MailboxFull: it is full, and the policy is ``refuse``.
        """
        is_full = self.bound is not None and len(self._messages) >= self.bound
        if is_full and self.policy == "refuse":
            raise MailboxFull(None, self.bound)
        if is_full and self.policy == "drop_old":
            self._messages.popleft()
        if not is_full or self.policy == "drop_old":
            self._messages.append(message)
        return not is_full

    def take(self) -> object:
        """Remove and return the first message.

        Raises:
            LookupError: the mailbox is empty.
        """
        if not self._messages:
            raise LookupError("the mailbox is empty")
        return self._messages.popleft()

    def take_match(self, match: type | Callable[[Any], object]) -> object:
        """Remove and return the first message of type ``match``, or for which the function ``match`` returns true.

        The order of the others does not change. If ``match`` raises, no message is removed.

        Raises:
            LookupError: no message matches.
        """
        for index, candidate in enumerate(list(self._messages)):
            if isinstance(candidate, match) if isinstance(match, type) else match(candidate):
                del self._messages[index]
                return candidate
        raise LookupError("no message matches")

    def clear(self) -> None:
        """Remove all messages."""
        self._messages.clear()

    def __len__(self) -> int:
        return len(self._messages)

    def __iter__(self) -> Iterator[object]:
        return iter(list(self._messages))
