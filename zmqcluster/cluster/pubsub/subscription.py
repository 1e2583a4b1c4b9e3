"""``MailboxSubscription``: what one process wants of a PubSub, and the checks of topics."""

from enum import Enum
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.protocol.patterns import check_pattern
from zmqcluster.support.frozen import frozen


def text_of(topic: str) -> str:
    """Return the plain ``str`` that equals a topic of any subclass."""
    return str.__str__(topic)


def check_topic(topic: Any) -> str:
    """Return a topic as its text, except that the member of an enum is a topic of its own. Raises ConfigError."""
    if type(topic) is str:
        return topic
    if not isinstance(topic, str):
        raise ConfigError(f"a topic is a string, not {topic!r}")
    if isinstance(topic, Enum):
        return topic
    return text_of(topic)


@frozen
class MailboxSubscription:
    """A subscription to ``topic``, which is the text of a pattern if ``is_pattern``."""

    topic: str
    is_pattern: bool
    backlog_max: int | None = None

    @classmethod
    def checked(cls, topic: str | None, pattern: str | None, backlog_max: int | None = None) -> MailboxSubscription:
        """Return the subscription for the arguments of ``listen``. Raises ConfigError."""
        if backlog_max is not None and (type(backlog_max) is not int or not 1 <= backlog_max < 2**32):
            raise ConfigError(f"backlog_max is a number of messages, at least 1, not {backlog_max!r}")
        if pattern is None:
            return cls(check_topic(topic), False, backlog_max)
        if topic is not None:
            raise ConfigError(f"a subscription has a topic or a pattern, not both: {topic!r} and {pattern!r}")
        return cls(check_pattern(pattern), True, backlog_max)

    @property
    def key(self) -> object:
        """Its key in the registry. That of a pattern equals no topic."""
        if self.is_pattern:
            return "pattern", self.topic
        return self.topic

    @property
    def filter(self) -> Filter:
        """What the publishers are asked for."""
        return Filter(text_of(self.topic), self.is_pattern)

    def likely_mistake(self) -> str | None:
        """Return advice, if this is written as for another message bus, and will probably never get a message."""
        if not self.topic:
            return "the empty topic is no prefix of the others. For all topics, write pattern='>'"
        if not {"#", "+"}.isdisjoint(self.topic.replace("/", ".").split(".")):
            return "'#' and '+' are no wildcards. Write pattern='room.>' or pattern='room.*.typing', with dots"
        if not self.is_pattern and ("*" in self.topic or ">" in self.topic.split(".")):
            return "a topic has no wildcards. For a pattern, write pattern='room.*'"
        return None
