"""The gateway's ZeroMQ sockets on the event loop, and their security with CURVE."""

import asyncio
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.security.login import key_refusal, zap_reply
from zmqcluster.network.transport.zeromq.sockets import MultipartSocket, read_certificate

BATCH_COUNT_MAX = 128
BATCH_BYTES_MAX = 256 * 1024
RETRY_S = 0.001  # libzmq does not signal room for one connection of an XPUB or a ROUTER


class AsyncSocket:
    """A ZeroMQ socket for one reading task. ``zmq.asyncio`` is several times slower."""

    def __init__(self, socket: MultipartSocket) -> None:
        self.added_frames_count = socket.added_frames_count
        self._socket = socket
        self._loop = asyncio.get_running_loop()
        self._readable = asyncio.Event()
        self._is_check_due = False
        self._is_closed = False
        self._loop.add_reader(socket.fd, self._check)

    async def receive(self) -> list[list[bytes]]:
        batch = await self.receive_by_descriptor()
        return [frames for messages in batch.values() for frames in messages]

    async def receive_by_descriptor(self) -> dict[int, list[list[bytes]]]:
        """Wait for messages, and return some. Other tasks run first, also during a flood."""
        await asyncio.sleep(0)
        while not self._socket.is_readable():
            self._readable.clear()
            await self._readable.wait()
        return self._socket.receive(BATCH_COUNT_MAX, BATCH_BYTES_MAX)

    def is_readable(self) -> bool:
        """Asking may consume the descriptor's signal, so this also wakes the reading task."""
        if self._is_closed or not self._socket.is_readable():
            return False
        self._readable.set()
        return True

    async def send(self, *messages: list[bytes]) -> None:
        """This waits only for the relay, never for a peer. Raises ConnectionError if a ROUTER's peer has gone."""
        self._check_soon()
        for frames in messages:
            while not self._socket.send(frames):
                await asyncio.sleep(RETRY_S)
                self._check_soon()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._loop.remove_reader(self._socket.fd)
            self._socket.close()

    def _check_soon(self) -> None:
        """A send may consume the descriptor's signal of an arrival."""
        if not self._is_check_due:
            self._is_check_due = True
            self._loop.call_soon(self._check)

    def _check(self) -> None:
        self._is_check_due = False
        self.is_readable()


# --- CURVE with pyzmq's certificates; these keys are unrelated to the cookie


@dataclass(frozen=True, slots=True)
class Curve:
    secret_key: bytes = field(repr=False)
    client_keys: frozenset[bytes]

    async def authenticate(self, zap: AsyncSocket) -> None:
        """Answer libzmq, which asks in each handshake whether to admit the peer."""
        while True:
            for frames in await zap.receive():
                envelope = frames[:2]
                request = frames[2:]
                await zap.send(envelope + zap_reply(request, key_refusal(request, self.client_keys)))


class CertificateKeys(NamedTuple):
    public: bytes
    secret: bytes | None


def load_curve(certificate: Path, clients: Path) -> Curve:
    """Read the gateway's secret certificate, and the public ones in a folder. Raises ConfigError."""
    secret_key = _keys_of(certificate).secret
    if secret_key is None:
        raise ConfigError(f"{certificate} has no secret key: --curve-key takes the file that ends in .key_secret")
    client_keys = frozenset(_keys_of(path).public for path in clients.glob("*.key"))
    if not client_keys:
        raise ConfigError(f"--curve-clients takes a folder with *.key files, but there are none in {clients}")
    return Curve(secret_key, client_keys)


def _keys_of(path: Path) -> CertificateKeys:
    try:
        return CertificateKeys(*read_certificate(path))
    except OSError as error:
        raise ConfigError(f"the certificate {path} cannot be read: {error.strerror or 'no such file'}") from None
    except ValueError:
        raise ConfigError(f"{path} is not a certificate of zmq.auth.create_certificates") from None
