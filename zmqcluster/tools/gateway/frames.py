"""The *framings* of ``--frames``: how a name and a payload are laid out in the frames of a ZeroMQ message.

               a message or a request     a reply
    two        [name] [payload]           [status] [payload]
    spaced     [name payload]             [status payload]
    bare       [payload]                  [payload]

The parsers raise only MessageRefused, and return nothing outside ``allowed``, the pattern of the endpoint.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from zmqcluster.bus.checks import TOPIC_LENGTH_MAX, checked_topic
from zmqcluster.errors import ConfigError
from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST, matches
from zmqcluster.tools.gateway.counts import MessageRefused
from zmqcluster.tools.gateway.formats import Format


class Framing:
    """Base class."""

    frames_count = 1

    def split(self, frames: list[bytes], allowed: str) -> tuple[str, bytes]:
        """Return the topic of a message or the service of a request, and its payload."""
        raise NotImplementedError

    def join(self, name: bytes, payload: bytes) -> list[bytes]:
        """Return the frames for a peer. ``name`` is a topic, or the status of a reply. Raises MessageRefused."""
        raise NotImplementedError

    def pattern_for(self, prefix: bytes, allowed: str) -> str:
        """Return a pattern that matches the topics of all messages whose first frame may begin with ``prefix``."""
        raise NotImplementedError

    def arguments(self, payload: bytes, payload_format: Format) -> list[Any]:
        """A program that was not written for the gateway sends one value, and not always a list."""
        value = payload_format.decode(payload)
        return value if type(value) is list else [value]

    def split_envelope(self, frames: list[bytes]) -> tuple[list[bytes], list[bytes]]:
        """Split what a ROUTER has received into the frames that the reply repeats, and the request."""
        length = max(1, len(frames) - self.frames_count)
        if b"" in frames[1:-1]:  # the delimiter, without which a REQ ignores the reply
            length = frames.index(b"", 1) + 1
        return frames[:length], frames[length:]


class Two(Framing):
    frames_count = 2

    def split(self, frames: list[bytes], allowed: str) -> tuple[str, bytes]:
        if len(frames) != 2:
            rule = f"a message must have 2 frames, a name and a payload, not {len(frames)}"
            raise MessageRefused("malformed", f"{rule}. For one frame, add --frames spaced or --frames bare")
        return _checked_name(frames[0], allowed), frames[1]

    def join(self, name: bytes, payload: bytes) -> list[bytes]:
        return [name, payload]

    def pattern_for(self, prefix: bytes, allowed: str) -> str:
        return _widened(prefix, allowed)

    def arguments(self, payload: bytes, payload_format: Format) -> list[Any]:
        return payload_format.decode_arguments(payload)


class Spaced(Framing):
    def split(self, frames: list[bytes], allowed: str) -> tuple[str, bytes]:
        name, space, payload = _only_frame(frames).partition(b" ")
        if not space:
            raise MessageRefused("malformed", "with --frames spaced, a message is a name, a space and a payload")
        return _checked_name(name, allowed), payload

    def join(self, name: bytes, payload: bytes) -> list[bytes]:
        if b" " in name:
            raise MessageRefused("unencodable", "with --frames spaced, a topic cannot contain a space")
        return [name + b" " + payload]

    def pattern_for(self, prefix: bytes, allowed: str) -> str:
        name, space, _ = prefix.partition(b" ")
        if space:  # the topic is complete, and the rest is the beginning of a payload
            return _checked_name(name, allowed)
        return _widened(prefix, allowed)


class Bare(Framing):
    """The pattern of an endpoint that receives has no wildcard: it is the name of all messages."""

    def split(self, frames: list[bytes], allowed: str) -> tuple[str, bytes]:
        return allowed, _only_frame(frames)

    def join(self, name: bytes, payload: bytes) -> list[bytes]:
        return [payload]

    def pattern_for(self, prefix: bytes, allowed: str) -> str:
        return allowed  # the prefix is that of a payload


FRAMINGS: Mapping[str, Framing] = {"two": Two(), "spaced": Spaced(), "bare": Bare()}


def _only_frame(frames: list[bytes]) -> bytes:
    if len(frames) != 1:
        raise MessageRefused(
            "malformed", f"with --frames spaced or bare, a message must have 1 frame, not {len(frames)}"
        )
    return frames[0]


@lru_cache(maxsize=4096)
def _checked_name(frame: bytes, allowed: str) -> str:
    try:
        name = checked_topic(frame.decode())
    except (UnicodeDecodeError, ConfigError):
        rule = f"a name is 1 to {TOPIC_LENGTH_MAX} characters in UTF-8, without wildcards"
        raise MessageRefused("malformed", f"{rule}, not {frame[:60]!r}") from None
    if not matches(allowed, name):
        raise MessageRefused("forbidden", f"{name!r} does not match {allowed!r}")
    return name


def _widened(prefix: bytes, allowed: str) -> str:
    """Return a pattern within ``allowed`` that matches all of its topics that begin with ``prefix``.

    A prefix may end inside a token, so it is widened at its last dot. The XPUB socket filters the surplus.
    """
    text = prefix.decode(errors="replace")
    if len(text) > TOPIC_LENGTH_MAX or ONE in text or REST in text:
        rule = "a SUB subscribes to the beginning of a topic, such as 'sensor.', without wildcards"
        raise MessageRefused("malformed", f"{rule}, not to {prefix[:60]!r}")
    forbidden = MessageRefused("forbidden", f"no topic that begins with {text!r} matches {allowed!r}")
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
