"""``SubscriptionPlan``: the checked arguments of ``subscribe`` or ``on``, from which each block gets its backlog."""

import inspect
from typing import Any, TypedDict

from zmqcluster.bus.checks import check_flag, check_on_lagged, checked_filters, checked_name, checked_seconds
from zmqcluster.bus.handlers.callbacks import BusCallback
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.block import OnLagged
from zmqcluster.bus.values import Decoder
from zmqcluster.errors import ConfigError
from zmqcluster.support.constants import REPLAY_S


class SubscriptionOptions(TypedDict, total=False):
    """The keyword arguments of ``Bus.subscribe``, which ``on`` has too."""

    latest: bool
    queue: str | None
    on_lagged: OnLagged | None
    backlog_max: int | None
    replay_s: float
    past_s: float
    copy: bool


class SubscriptionPlan:
    """It has the arguments of ``Bus.subscribe``, and raises ConfigError for a bad one.

    Attributes:
        topic: the first of its topics and patterns, which stands for all of them in gaps, errors and logs.
    """

    def __init__(
        self,
        scope: str,
        topic: object,
        kind: Any = None,
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: OnLagged | None = None,
        backlog_max: int | None = None,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> None:
        self.filters = checked_filters(topic)
        self.topic = self.filters[0].text
        check_flag(latest, "latest")
        check_flag(copy, "copy")
        if queue is not None:
            queue = checked_name(queue, "the name of a queue")
            self._check_queue(queue, latest=latest, wants_replay=replay_s is not REPLAY_S or past_s != 0)
        self._replay_s = checked_seconds(replay_s, "replay_s")
        self.past_s = checked_seconds(past_s, "past_s")
        if backlog_max is not None and (type(backlog_max) is not int or not 1 <= backlog_max < 2**32):
            raise ConfigError(f"backlog_max is a number of messages, at least 1, not {backlog_max!r:.100}")
        check_on_lagged(on_lagged)
        self.decoder = self._decoder_of(kind, copy=copy)
        self.on_lagged = on_lagged
        self._scope = scope
        self._latest = latest
        self.queue = queue
        self._backlog_max = backlog_max
        self.backlog_options = (latest, backlog_max, self._replay_s)

    def new_backlog(self, callback: BusCallback | None = None) -> Backlog:
        return Backlog(
            self._scope,
            self.topic,
            is_pattern=self.filters[0].is_pattern,
            further_filters=self.filters[1:],
            latest=self._latest,
            queue=self.queue,
            backlog_max=self._backlog_max,
            replay_s=self._replay_s,
            past_s=self.past_s,
            callback=callback,
        )

    def _check_queue(self, queue: str, *, latest: bool, wants_replay: bool) -> None:
        if len(self.filters) > 1:
            raise ConfigError(
                f"a member of the queue {queue!r} has one topic or pattern, not {len(self.filters)}: "
                "use a pattern that matches all of them, or subscribe once for each"
            )
        if latest:
            raise ConfigError(
                "latest=True skips messages, and a queue gives each one to a member: write either "
                f"bus.subscribe({self.topic!r}, latest=True) or bus.subscribe({self.topic!r}, queue={queue!r})"
            )
        if wants_replay:
            raise ConfigError(
                "a queue gets no replay, so it takes neither replay_s nor past_s: another member may have handled the "
                "message. For work that must not be lost, use enqueue and consume"
            )

    def _decoder_of(self, kind: Any, *, copy: bool) -> Decoder:
        if inspect.isroutine(kind):
            raise ConfigError(
                f"a subscription takes a type, not a callback: write bus.on({self.topic!r}, function, kind) for that"
            )
        try:
            return Decoder(kind, copy=copy)
        except ConfigError as error:
            if isinstance(kind, str):
                raise ConfigError(f"{error}. For several topics, pass a list: {[self.topic, kind]!r:.200}") from None
            raise
