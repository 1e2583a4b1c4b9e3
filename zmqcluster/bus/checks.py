"""The checks of the arguments of a Bus. Each raises ConfigError, which shows what to write."""

import inspect
from collections.abc import Iterable
from functools import lru_cache
from itertools import islice
from math import inf
from typing import NamedTuple

from zmqcluster.cluster.pubsub.subscription import text_of
from zmqcluster.cluster.replica_keys import replica_name
from zmqcluster.errors import ConfigError
from zmqcluster.native.annotations import signature
from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST, check_pattern

TOPIC_LENGTH_MAX = 256  # characters; also of a pattern, and of the name of a queue or a service
FILTERS_MAX = 1_000  # of one subscription
HISTORY_BYTES_MAX = 64 * 2**30
NUMBERS = (float, int)
MQTT_WILDCARDS = {"+": ONE, "#": REST}
SUBSCRIBE_EXAMPLE = "bus.subscribe({!r})"
STORED_EXAMPLE = "write bus.enqueue('mail.send', value), and bus.consume('mail.*', function, queue='workers')"


class TopicFilter(NamedTuple):
    """One topic or pattern of a subscription."""

    text: str
    is_pattern: bool


class WantedSubscribers(NamedTuple):
    """The arguments of ``subscribers``."""

    topic: str
    min_count: int
    timeout_s: float


def checked_name(name: object, what: str) -> str:
    """Return the name as a plain ``str``."""
    if not isinstance(name, str) or not name:
        raise ConfigError(f"{what} is a non-empty string, not {name!r:.100}")
    if len(name) > TOPIC_LENGTH_MAX:
        raise ConfigError(f"{what} has at most {TOPIC_LENGTH_MAX} characters, not {len(name)}: {name!r:.40}...")
    try:
        name.encode()
    except UnicodeEncodeError:
        raise ConfigError(f"{what} must be valid Unicode, not {name!r:.100}") from None
    return text_of(name)


def check_scope(scope: str) -> None:
    replica_name("pubsub:", scope, "a Bus")
    if "://" in scope:  # it is not shown, because it may contain a password
        raise ConfigError(
            "a Bus takes its name, not a URL: write zc.Bus('factory'). "
            "To reach another host, add topologies=[zc.Static(['name@10.0.0.5'])]"
        )


def checked_service(name: object, function: object, concurrency: object, cancellable: object) -> str:
    """Check the arguments of ``serve``, and return the name as a plain ``str``."""
    text = checked_service_name(name)
    if _has_wildcard(text) or _translated_from_mqtt(text) is not None:
        raise ConfigError(
            f"the name {text!r} has a wildcard, but a service has one name: "
            "write bus.serve('price', price), and bus.request('price', 'bolt')"
        )
    if not callable(function):
        raise ConfigError(f"serve takes a function, not {function!r:.100}: write bus.serve({text!r}, function)")
    if type(concurrency) is not int or concurrency < 1:
        raise ConfigError(f"concurrency is a number of requests, at least 1, not {concurrency!r:.100}")
    check_flag(cancellable, "cancellable")
    return text


def checked_service_name(name: object) -> str:
    return checked_name(name, "the name of a service")


def check_on_lagged(on_lagged: object) -> None:
    """A wrong function would otherwise end its reader only at the first gap."""
    if on_lagged is not None and not _takes_arguments(on_lagged, 1):
        raise ConfigError(
            f"on_lagged is a function that takes a Lagged, not {on_lagged!r:.100}: write on_lagged=lambda gap: ..."
        )


def check_callback(function: object, method: str, parameters: tuple[str, ...]) -> None:
    """Check the function that ``method`` is to call in the background with these arguments."""
    if not _takes_arguments(function, len(parameters)):
        example = f"def handle({', '.join(parameters)}):"
        raise ConfigError(f"{method} takes a function such as `{example}`, not {function!r:.100}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigError(f"{method} takes no generator, because nobody would run it: {function!r:.100} has a `yield`")


def _takes_arguments(function: object, count: int) -> bool:
    if not callable(function):
        return False
    try:
        signature(function, follow_wrapped=False).bind(*[None] * count)
    except ValueError:  # some built-in functions have no signature
        return True
    except TypeError:
        return False
    return True


def checked_topic(topic: object) -> str:
    """Return a topic to publish to, as a plain ``str``."""
    if type(topic) is not str:
        topic = checked_name(topic, "a topic")
    return _checked_text(topic)


@lru_cache(maxsize=4096)
def _checked_text(topic: str) -> str:
    checked_name(topic, "a topic")
    if _has_wildcard(topic) or _translated_from_mqtt(topic) is not None:
        raise ConfigError(
            f"the topic {topic!r} has a wildcard, but a message is published to one topic: "
            "write bus.publish('sensor.oslo', value), and bus.subscribe('sensor.*')"
        )
    return topic


def checked_stored_topic(topic: object) -> str:
    """Return a topic for ``enqueue``. The advice of ``checked_topic`` would lead to a message that is not stored."""
    if callable(topic) and not isinstance(topic, str):
        raise ConfigError(f"enqueue takes a topic and a value, not a function: {STORED_EXAMPLE}")
    text = checked_name(topic, "a topic")
    if _has_wildcard(text) or _translated_from_mqtt(text) is not None:
        raise ConfigError(f"the topic {text!r} has a wildcard, but a message has one topic: {STORED_EXAMPLE}")
    return text


def checked_filter(topic: object, example: str = SUBSCRIBE_EXAMPLE) -> TopicFilter:
    """An error advises ``example``, with the corrected topic in its braces."""
    if isinstance(topic, str) and not topic:
        raise ConfigError(f"the empty topic is no prefix of the others. For all topics, write {example.format(REST)}")
    text = checked_name(topic, "a topic")
    translated = _translated_from_mqtt(text)
    if translated is not None:
        raise ConfigError(
            f"'#' and '+' are not wildcards here. Between dots, '*' stands for one token and a final '>' for the "
            f"rest: write {example.format(translated)}"
        )
    if _has_wildcard(text):
        return TopicFilter(check_pattern(text), is_pattern=True)
    return TopicFilter(text, is_pattern=False)


def checked_filters(topics: object, example: str = SUBSCRIBE_EXAMPLE) -> tuple[TopicFilter, ...]:
    """Return ``checked_filter`` of one topic, or of each of several."""
    if isinstance(topics, (str, bytes)) or not isinstance(topics, Iterable):
        return (checked_filter(topics, example),)
    filters = [checked_filter(each, example) for each in islice(topics, FILTERS_MAX + 1)]
    if not filters:
        raise ConfigError("a subscription needs at least one topic, but the list is empty")
    if len(filters) > FILTERS_MAX:
        raise ConfigError(f"a subscription has at most {FILTERS_MAX} topics: use a pattern, such as 'sensor.*'")
    return tuple(dict.fromkeys(filters))


def _has_wildcard(topic: str) -> bool:
    return ONE in topic or REST in topic


def _translated_from_mqtt(topic: str) -> str | None:
    tokens = topic.replace("/", ".").split(".")
    if MQTT_WILDCARDS.keys().isdisjoint(tokens):
        return None
    return ".".join(MQTT_WILDCARDS.get(token, token) for token in tokens)


def checked_subscribers(topic: object, min_count: object, timeout_s: object) -> WantedSubscribers:
    text, is_pattern = checked_filter(topic)
    if is_pattern:
        raise ConfigError(f"subscribers takes the topic of a message, not a pattern such as {text!r}")
    if type(min_count) is not int or min_count < 0:
        raise ConfigError(f"min_count is a number of subscribers, at least 0, not {min_count!r:.100}")
    return WantedSubscribers(text, min_count, checked_timeout(timeout_s))


def check_flag(value: object, name: str) -> None:
    if type(value) is not bool:
        raise ConfigError(f"{name} is True or False, not {value!r:.100}")


def checked_timeout(timeout_s: object, name: str = "timeout_s") -> float:
    """Return the seconds, which are infinite for None."""
    if timeout_s is None:
        return inf
    if isinstance(timeout_s, bool) or not isinstance(timeout_s, NUMBERS) or not timeout_s >= 0:
        raise ConfigError(f"{name} is a number of seconds, at least 0, or None, not {timeout_s!r:.100}")
    return timeout_s


def checked_seconds(seconds: object, name: str) -> float:
    if isinstance(seconds, bool) or not isinstance(seconds, NUMBERS) or not 0 <= seconds < 2**53:
        raise ConfigError(f"{name} is a finite number of seconds, at least 0, not {seconds!r:.100}")
    return float(seconds)


def check_history_bytes(history_bytes: object) -> None:
    if type(history_bytes) is not int or not 0 <= history_bytes <= HISTORY_BYTES_MAX:
        raise ConfigError(
            f"history_bytes is a whole number of bytes, from 0 to {HISTORY_BYTES_MAX // 2**30} GiB, not "
            f"{history_bytes!r:.100}: write history_bytes=64 * 2**20"
        )
