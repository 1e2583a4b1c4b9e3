"""CURVE with pyzmq's certificates. These keys are unrelated to the cookie."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.security.login import key_refusal, zap_reply
from zmqcluster.network.transport.zeromq.sockets import read_certificate
from zmqcluster.tools.gateway.async_socket import AsyncSocket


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
