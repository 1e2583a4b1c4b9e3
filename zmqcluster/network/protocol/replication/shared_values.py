"""Last-writer-wins map: values that all nodes share, and that any node may write. The metadata of a registry.

    (key, time, node, value)     a value, written by ``node``
    (key, time, node)            the deletion of one

Invariant: for each key every replica has the greatest (time, node) that it was sent, in whatever order. A deletion is
kept as long as the registry runs, because a node that was partitioned would otherwise bring the old value back.
A value that this node cannot decode counts as missing here, and is passed on to other nodes as it came.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Any

from zmqcluster.core import decode, message_bytes
from zmqcluster.errors import DecodeError, RemoteProtocolError
from zmqcluster.native.notes import Undecoded
from zmqcluster.network.protocol.replication.hybrid_clock import HybridClock
from zmqcluster.network.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.network.protocol.replication.replication_messages import SharedValue, ValuesUpdate
from zmqcluster.network.protocol.replication.undecoded_entries import decode_problem
from zmqcluster.network.protocol.transfer import Transfer, count_for_part

PART_VALUES_MAX = 1_000


class SharedValues:
    """The replica of ``node``."""

    __slots__ = ("_clock", "_node", "_written", "by_key")

    def __init__(self, node: str, clock: HybridClock) -> None:
        self.by_key: dict[Key, SharedValue] = {}
        self._node = node
        self._clock = clock
        self._written: list[SharedValue] = []  # written and not yet sent

    def get(self, key: Key, default: Any) -> Any:
        value = self.by_key.get(key, ())
        if len(value) <= 3:
            return default
        if type(value[3]) is not Undecoded:
            return value[3]
        try:
            return decode(value[3].content)  # the program may have imported its class since
        except DecodeError:  # it was logged when it arrived
            return default

    def set_first(self, values: Mapping[Any, Any]) -> None:
        """Set the initial values, which any write replaces. Every node sets them, so nothing is sent."""
        for key, value in values.items():
            self._keep((encode_key(key), 0, "", value))

    def write(self, key: Key, *value: Any, now_ms: int) -> None:
        """Set ``key`` to a value; delete it if no value is given."""
        if value or key in self.by_key:
            written = (key, self._clock.next(now_ms), self._node, *value)
            self._keep(written)
            self._written.append(written)

    def take_written(self) -> list[SharedValue]:
        """Return what was written since the last call."""
        written, self._written = self._written, []
        return written

    def receive(self, values: list[SharedValue], now_ms: int) -> list[str]:
        """Merge the values of another node; return the problem of each that cannot be decoded.

        Raises:
            RemoteProtocolError: one is invalid.
        """
        problems: list[str] = []
        for value in values:
            match value:
                case (str() | bytes(), int(), str()):
                    pass
                case (str() | bytes() as key, int(), str(), content):
                    problem = decode_problem(key, content, decode_key)
                    if problem is not None:
                        problems.append(problem)
                case _:
                    raise RemoteProtocolError(f"{value!r:.200} is not a shared value")
        for value in values:
            self._clock.observe(value[1], now_ms)
            self._keep(value)
        return problems

    def _keep(self, value: SharedValue) -> None:
        known = self.by_key.get(value[0])
        if known is None or known[1:3] < value[1:3]:
            self.by_key[value[0]] = value


class UnsentValues(Transfer):
    """The values that wait for one peer: only the latest of each key."""

    __slots__ = ("_by_key",)

    def __init__(self) -> None:
        self._by_key: dict[Key, SharedValue] = {}

    def __bool__(self) -> bool:
        return bool(self._by_key)

    def add(self, values: list[SharedValue]) -> None:
        self._by_key.update((value[0], value) for value in values)

    def next_part(self) -> ValuesUpdate:
        some = list(islice(self._by_key.values(), PART_VALUES_MAX))
        del some[count_for_part(some, message_bytes) :]
        for value in some:
            del self._by_key[value[0]]
        return ValuesUpdate(some)
