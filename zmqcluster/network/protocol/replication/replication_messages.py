"""Messages between the replicas of a replicated map. A stream is named by the pid of the replica that writes it."""

from typing import Any, NamedTuple

from zmqcluster.core import message
from zmqcluster.ids import Pid
from zmqcluster.native.message_types import with_entries
from zmqcluster.network.protocol.replication.entries import Change
from zmqcluster.support.frozen import frozen

SharedValue = tuple[Any, ...]  # see shared_values.py


@message(tag="stream.hello")
@frozen
class StreamHello:
    """The replica ``stream`` runs on the sending node. The receiver answers with its own hello and a snapshot."""

    stream: Pid


@with_entries
@message(tag="stream.snapshot")
@frozen
class StreamSnapshot:
    """A part of all entries of ``stream`` at ``sequence``; the last if ``part + 1 == parts``. Never sent by gossip."""

    stream: Pid
    sequence: int
    part: int
    parts: int
    entries: list[Change]


@with_entries
@message(tag="stream.delta")
@frozen
class StreamDelta:
    """Changes of ``stream``, of which the first has the number ``first``."""

    stream: Pid
    first: int
    changes: list[Change]


@message(tag="stream.digest")
@frozen
class StreamDigest:
    """The current sequence and checksum of ``stream``, by which a copy detects that it missed a delta."""

    stream: Pid
    sequence: int
    checksum: int


@message(tag="stream.fetch")
@frozen
class StreamFetch:
    """Request for the changes of ``stream`` after the number ``after``; for a snapshot if ``after`` is negative."""

    stream: Pid
    after: int


@message(tag="stream.mark")
class ReadMark(NamedTuple):
    """The sender has sent this many bytes before this."""

    pushed_bytes: int
    answered_bytes: int


@message(tag="stream.reached")
class ReadMarkReached(NamedTuple):
    """The answer to a ``ReadMark``: everything before it has been handled."""

    pushed_bytes: int
    answered_bytes: int


@with_entries
@message(tag="registry.values")
@frozen
class ValuesUpdate:
    """Changed metadata of a registry, or all of its metadata at the start of a session."""

    values: list[SharedValue]
