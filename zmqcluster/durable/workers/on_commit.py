"""``worker.method.on_commit``: sends a stored message (a *letter*) with the commit of the running handler.

This file checks the send, so that whatever is wrong raises at once, and not after the commit. It then adds the letter
to the handler's writes. ``enqueue`` shares the checks of keys and delays.
"""

import math
import sys
from typing import Any

from zmqcluster.cluster.supervisor.protocol.placement import SHARD_PREFIX
from zmqcluster.core import CallMethod, CastMethod, running_state
from zmqcluster.durable.mail.letter import post
from zmqcluster.durable.state.agenda import misfit
from zmqcluster.durable.state.saved_state import is_dry_run
from zmqcluster.durable.workers.waker import waker_of
from zmqcluster.errors import ConfigError, UsageError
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
