"""The UDP socket: single datagrams that ask a peer whose connections are silent whether it is alive.

    send(endpoint, bytes) ──UDP to the peer's frame port──> on_datagram(bytes, source)
                                                        └─> on_datagram_threadsafe, while the loop is blocked

TCP retransmits a lost packet before all later ones, and waits longer each time: with 30 % loss, a connection is silent
for three seconds some thirty times in 1,000 s. A lost datagram does not delay the next one. That is why SWIM probes
with datagrams; here they are sent only about a peer that is already suspected.

Best effort: if UDP is blocked by a firewall, or the port is taken, there are no probes and no error.
"""

import asyncio
import contextlib
import ipaddress
import logging
import socket
import threading
from collections.abc import Callable, Sequence

from zmqcluster.errors import DatagramRefused
from zmqcluster.network.transport.addresses import tcp_address, tcp_endpoint
from zmqcluster.network.transport.connection_guard import RefusalReports
from zmqcluster.network.transport.security.datagram_crypto import OVERHEAD_BYTES, DatagramCrypto
from zmqcluster.network.transport.security.policy import IpNetwork

DATAGRAM_BYTES_MAX = 512  # a name and a few numbers
RECEIVED_BYTES_MAX = DATAGRAM_BYTES_MAX + OVERHEAD_BYTES
READ_DATAGRAMS_MAX = 32  # in one turn; then the loop's other callbacks run

log = logging.getLogger("zmqcluster.transport")

OnDatagram = Callable[[bytes, str], None]


class UdpSocket:
    """A socket at the same port as the one that accepts connections for frames.

    Args:
        endpoint: where connections for frames are accepted, ``tcp://address:port``.
        on_datagram: takes the content and the endpoint it came from; anybody may have sent it.
        on_datagram_threadsafe: the same for ``read_threadsafe``.
        networks: the allowed networks; empty: all.
        crypto: signs and verifies; None: there is no cookie.
        on_refused: takes the source and the problem of a refused datagram.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        endpoint: str,
        on_datagram: OnDatagram,
        on_datagram_threadsafe: OnDatagram,
        networks: Sequence[IpNetwork] = (),
        crypto: DatagramCrypto | None = None,
        on_refused: Callable[[str, str], None] | None = None,
    ) -> None:
        self.refused_count = 0
        self._crypto = crypto
        self._reports = RefusalReports(on_refused, loop.time) if on_refused else None
        self._loop = loop
        self._on_datagram = on_datagram
        self._on_datagram_threadsafe = on_datagram_threadsafe
        self._reading = threading.Lock()
        self._networks = tuple(networks)
        self._socket: socket.socket | None = None
        address = tcp_address(endpoint)
        assert address is not None, endpoint
        opened = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, socket.SOCK_DGRAM)
        opened.setblocking(False)
        try:
            opened.bind(address)
        except OSError as error:
            log.info("UDP probes are disabled, because %s cannot be bound: %s", endpoint, error)
            opened.close()
            return
        self._socket = opened
        loop.add_reader(opened.fileno(), self._on_ready)

    def send(self, endpoint: str, datagram: bytes) -> None:
        """Send to the endpoint at which a peer accepts frames; do nothing for an ipc endpoint."""
        address = tcp_address(endpoint)
        if self._socket is not None and address is not None:
            sealed = self._crypto.seal(datagram) if self._crypto else datagram
            with contextlib.suppress(OSError):  # no route, no buffer space, or the peer's port refused an earlier one
                self._socket.sendto(sealed, address)

    def close(self) -> None:
        """Idempotent."""
        if self._socket is not None:
            self._loop.remove_reader(self._socket.fileno())
            self._socket.close()
            self._socket = None

    def read_threadsafe(self) -> None:
        """Read the received datagrams in another thread than the loop's; do nothing if the loop is reading."""
        if self._reading.acquire(blocking=False):
            try:
                self._read(self._on_datagram_threadsafe)
            finally:
                self._reading.release()

    def _on_ready(self) -> None:
        with self._reading:
            self._read(self._on_datagram)

    def _read(self, on_datagram: OnDatagram) -> None:
        for _ in range(READ_DATAGRAMS_MAX):
            if self._socket is None:
                return
            try:
                datagram, address = self._socket.recvfrom(RECEIVED_BYTES_MAX + 1)
            except BlockingIOError:
                return
            except OSError:  # an ICMP error for a datagram that we sent
                continue
            if self._is_allowed(address[0]):
                self._take(datagram, tcp_endpoint(address[0], address[1]), on_datagram)

    def _take(self, datagram: bytes, source: str, on_datagram: OnDatagram) -> None:
        try:
            content = self._open(datagram)
        except DatagramRefused as refused:
            self.refused_count += 1
            if self._reports:
                self._reports.refused(source, refused.problem)
        else:
            on_datagram(content, source)

    def _open(self, datagram: bytes) -> bytes:
        if len(datagram) > DATAGRAM_BYTES_MAX + (OVERHEAD_BYTES if self._crypto else 0):
            raise DatagramRefused(f"it has more than {DATAGRAM_BYTES_MAX} bytes")
        return self._crypto.open(datagram) if self._crypto else datagram

    def _is_allowed(self, address: str) -> bool:
        return not self._networks or any(_ip_address(address) in network for network in self._networks)


def _ip_address(address: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Return the address; an IPv6 socket shows an IPv4 peer as ``::ffff:10.0.0.7``."""
    return ipaddress.ip_address(address.removeprefix("::ffff:"))
