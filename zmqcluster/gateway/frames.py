"""Parsers for the frames of peers. They raise only Refused, and return nothing outside the endpoint's pattern."""

from __future__ import annotations

from functools import lru_cache

from zmqcluster.bus.checks import TOPIC_LENGTH_MAX, checked_text
from zmqcluster.errors import ConfigError
from zmqcluster.gateway.counts import Refused
from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST, matches

__all__ = ["name_of", "pattern_for_prefix", "split_envelope"]


def name_of(frames: list[bytes], allowed: str) -> str:
    """Return the topic of a message, or the service of a request. Its payload is then ``frames[1]``."""
    if len(frames) != 2:
        raise Refused("malformed", f"a message must have 2 frames, a name and a payload, not {len(frames)}")
    return _checked_name(frames[0], allowed)


@lru_cache(maxsize=4096)
def _checked_name(frame: bytes, allowed: str) -> str:
    try:
        name = checked_text(frame.decode())
    except (UnicodeDecodeError, ConfigError):
        rule = f"a name is 1 to {TOPIC_LENGTH_MAX} characters in UTF-8, without wildcards"
        raise Refused("malformed", f"{rule}, not {frame[:60]!r}") from None
    if not matches(allowed, name):
        raise Refused("forbidden", f"{name!r} does not match {allowed!r}")
    return name


def split_envelope(frames: list[bytes]) -> tuple[list[bytes], list[bytes]]:
    """Split what a ROUTER has received into the frames that the reply repeats, and the request."""
    length = max(1, len(frames) - 2)
    if b"" in frames[1:-1]:  # the delimiter, without which a REQ ignores the reply
        length = frames.index(b"", 1) + 1
    return frames[:length], frames[length:]


def pattern_for_prefix(prefix: bytes, allowed: str) -> str:
    """Return a pattern within ``allowed`` that matches all of its topics that begin with ``prefix``.

    A prefix may end inside a token, so it is widened at its last dot. The XPUB socket filters the surplus.
    """
    text = prefix.decode(errors="replace")
    if len(text) > TOPIC_LENGTH_MAX or ONE in text or REST in text:
        rule = "a SUB subscribes to the beginning of a topic, such as 'sensor.', without wildcards"
        raise Refused("malformed", f"{rule}, not to {prefix[:60]!r}")
    forbidden = Refused("forbidden", f"no topic that begins with {text!r} matches {allowed!r}")
    complete = text.split(".")[:-1]
    tokens = allowed.split(".")
    while tokens[-1] == REST and len(tokens) <= len(complete):
        tokens.insert(-1, ONE)
    if len(tokens) <= len(complete):
        raise forbidden
    for index, token in enumerate(complete):
        if tokens[index] not in (ONE, token):
            raise forbidden
        tokens[index] = token or ONE  # a topic may have an empty token, but a pattern may not
    following = tokens[len(complete)]
    if following not in (ONE, REST) and not following.encode().startswith(prefix.rpartition(b".")[2]):
        raise forbidden
    return ".".join(tokens)
