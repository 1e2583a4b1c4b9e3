"""The gossip sockets: publishing through the heartbeat thread, and one SUB for the gossip of all peers.

publish --PAIR--> heartbeat thread --PUB--> subscribers         peers' PUB --one SUB for all--> handler.on_gossip
"""

import asyncio
from collections.abc import Callable, Iterator, Set
from contextlib import contextmanager
from functools import partial

from zmqcluster.errors import FrameTooLarge
from zmqcluster.native.frame_io import receive_raw
from zmqcluster.native.heartbeat import HeartbeatThread
from zmqcluster.network.transport.interface import GOSSIP_BYTES_MAX
from zmqcluster.network.transport.zeromq.gossip_subscriptions import GossipSubscriptions
from zmqcluster.network.transport.zeromq.socket_protocols import FrameSocket

READ_FRAMES_MAX = 64  # in one turn; then the loop's other callbacks run
READ_BYTES_MAX = 64 * 1024  # the same: it takes milliseconds to decode so much


class GossipSockets:
    """Starts and stops the heartbeat thread.

    Args:
        queue: the PAIR to the heartbeat thread.
        subscriber: the SUB that receives the gossip of all peers, and has subscribed to all frames.
        filter_prefix: subscribes that SUB to a prefix of frames, or unsubscribes it.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        queue: FrameSocket,
        subscriber: FrameSocket,
        subscriptions: GossipSubscriptions,
        heartbeats: HeartbeatThread,
        on_gossip: Callable[[bytes], None],
        filter_prefix: Callable[[bytes, bool], None],
    ) -> None:
        self.turned = heartbeats.turned
        self._loop = loop
        self._queue = queue
        self._subscriber = subscriber
        self._read, self._read_queue = (
            partial(self._read_from, partial(receive_raw, each.handle)) for each in (subscriber, queue)
        )
        self._subscriptions = subscriptions
        self.heartbeats = heartbeats
        self._on_gossip = on_gossip
        self._filter_prefix = filter_prefix
        self._prefixes: Set[bytes] = frozenset((b"",))
        self._is_closed = False
        heartbeats.start()
        loop.add_reader(subscriber.fd, self._read)
        loop.add_reader(queue.fd, self._read_queue)
        loop.call_soon(self._read_queue)

    @property
    def endpoints(self) -> list[str]:
        """The endpoints of all subscriptions."""
        return self._subscriptions.endpoints

    def start_heartbeats(self, prefix: bytes, interval_ms: int) -> None:
        self.heartbeats.start_heartbeats(prefix, interval_ms)
        self._loop.call_soon(self._read_queue)

    def set_heartbeats_on_demand(self, is_on_demand: bool) -> None:
        self.heartbeats.set_on_demand(is_on_demand)
        self._loop.call_soon(self._read_queue)

    def publish(self, frame: bytes) -> None:
        if len(frame) > GOSSIP_BYTES_MAX:
            raise FrameTooLarge(len(frame), GOSSIP_BYTES_MAX)
        self._queue.send(frame)  # lost if the queue to the heartbeat thread is full
        self._loop.call_soon(self._read_queue)  # sending may have consumed the event of its descriptor

    def subscribe(self, endpoint: str, node: str) -> None:
        self._subscriptions.connect(endpoint, node)
        self._loop.call_soon(self._read)

    def unsubscribe(self, endpoint: str) -> None:
        self._subscriptions.disconnect(endpoint)
        self._loop.call_soon(self._read)

    def select(self, prefixes: Set[bytes]) -> None:
        """Receive only frames that begin with one of ``prefixes``."""
        for prefix in sorted(prefixes - self._prefixes):
            self._filter_prefix(prefix, True)
        for prefix in sorted(self._prefixes - prefixes):
            self._filter_prefix(prefix, False)
        self._prefixes = prefixes

    def admit(self, keys: bytes) -> None:
        """Accept new connections only from peers that show one of these keys."""
        self.heartbeats.admit(keys)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Let the loop use the sockets of the heartbeat thread, which are not thread-safe."""
        self.heartbeats.pause()
        try:
            yield
        finally:
            self.heartbeats.start()
            self._loop.call_soon(self._read_queue)

    def close(self) -> None:
        """Stop the thread and stop reading. The caller that opened the sockets closes them."""
        self._is_closed = True
        self.heartbeats.stop()
        self._subscriptions.close()
        self._loop.remove_reader(self._subscriber.fd)
        self._loop.remove_reader(self._queue.fd)

    def _read_from(self, receive: Callable[[], bytes | None]) -> None:
        is_empty, read_bytes = False, 0
        try:
            for _ in range(READ_FRAMES_MAX):
                frame = None if self._is_closed else receive()
                if frame is None:
                    is_empty = True
                    return
                self._on_gossip(frame)
                read_bytes += len(frame)
                if read_bytes > READ_BYTES_MAX:
                    return
        finally:
            if not is_empty:
                self._loop.call_soon(self._read_from, receive)
