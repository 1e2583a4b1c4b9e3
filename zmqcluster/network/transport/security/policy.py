"""Security policy of one node: the credentials with which it listens and dials, and the authentication of its peers.

    keyring, encryption ──> server_credentials()       client_credentials(node, endpoint), those accepted last first
    connections without encryption ──> auth token, then mutual authentication; control frames count only after both

Data frames need no check here: the core drops those of a connection on which no session was agreed.
"""

import ipaddress
import time
from collections.abc import Callable, Sequence

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.security.auth_mechanisms import (
    Credentials,
    Encryption,
    Mechanism,
    check_encryption,
    client_credentials,
    server_credentials,
)
from zmqcluster.network.transport.security.datagram_crypto import DatagramCrypto
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.network.transport.security.login import TokenVerifier
from zmqcluster.network.transport.security.mutual_auth import AUTH_KINDS, Identity, Verifier

ACCEPTED_MAX = 10_000  # nodes whose accepted credentials are remembered

IpNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network
NO_PEER = {4: "0.0.0.0/32", 6: "::/128"}  # the address of no peer, by IP version
MAPPED_BITS = 96  # length of the prefix of an IPv4-mapped IPv6 address


class SecurityPolicy:
    """The security of one node.

    Args:
        own: the identity of this node.
        keyring: None: there is no cookie, and only this user can reach the node.
        encryption: see ``auth_mechanisms``.
        allow: the networks that may connect; empty: all.
    Raises:
        ConfigError: ``encryption`` or ``allow`` is malformed.
    """

    def __init__(self, own: Identity, keyring: Keyring | None, encryption: Encryption, allow: Sequence[str]) -> None:
        check_encryption(encryption)
        self.own = own
        self.keyring = keyring
        self.networks = parse_networks(allow)
        self._encryption: Encryption = encryption
        self._accepted: dict[str, Credentials] = {}  # by node: those that it accepted last
        self._verifier: Verifier | None = None
        self.tokens: TokenVerifier | None = None
        self.datagram_crypto = DatagramCrypto(keyring, _time_of_day_ms) if keyring else None
        if keyring and self.mechanism is Mechanism.CHALLENGE:
            self._verifier = Verifier(keyring, own)
            self.tokens = TokenVerifier(keyring, _time_of_day_ms)

    @property
    def mechanism(self) -> Mechanism:
        """The mechanism that this node requires at its port."""
        return self.server_credentials().mechanism

    def server_credentials(self) -> Credentials:
        return server_credentials(self._encryption, self.keyring.primary if self.keyring else None)

    def client_credentials(self, node: str, endpoint: str) -> tuple[Credentials, ...]:
        """Return the credentials for ``node`` at ``endpoint``, in the order to try them."""
        keys = self.keyring.keys_for(node) if self.keyring else ()
        choices = tuple(each.for_endpoint(endpoint) for each in client_credentials(self._encryption, keys))
        accepted = self._accepted.get(node)
        return (accepted, *(each for each in choices if each != accepted)) if accepted in choices else choices

    def on_accepted(self, node: str, credentials: Credentials) -> None:
        """Remember the credentials that ``node`` accepted."""
        if len(self._accepted) >= ACCEPTED_MAX:
            self._accepted.clear()
        self._accepted[node] = credentials

    def admits(self, source: bytes, frame: bytes, reply: Callable[[bytes, bytes], object]) -> bool:
        """See ``Transport.admits``."""
        if self._verifier is None:
            return True
        if frame[:1] and frame[0] in AUTH_KINDS:
            answer = self._verifier.on_frame(source, frame)
            if answer is not None:
                reply(source, answer)
            return False
        return self._verifier.identity(source) is not None

    def identity(self, source: bytes) -> Identity | None:
        """See ``Transport.identity``."""
        return self._verifier.identity(source) if self._verifier else None


def _time_of_day_ms() -> int:
    return time.time_ns() // 1_000_000


# --- allowed networks


def parse_networks(allow: Sequence[str]) -> tuple[IpNetwork, ...]:
    """Return the networks that ``allow`` names.

    Raises:
        ConfigError: one of them is not a network, or has bits set beyond its mask.
    """
    if isinstance(allow, str):
        raise ConfigError(f"allow={allow!r}: a list of networks, such as [{allow!r}]")
    try:
        return tuple(ipaddress.ip_network(network) for network in allow)
    except ValueError as error:
        raise ConfigError(f"allow: {error}") from None


def accept_filters(networks: Sequence[IpNetwork], bound: str) -> list[str]:
    """Return libzmq's filters for a socket that is bound to the address ``bound``; without networks there is none.

    libzmq closes connections from all other networks before it reads a byte.

        allow=["10.0.0.0/8"]    bound to an IPv4 address    10.0.0.0/8
                                bound to an IPv6 address    ::ffff:10.0.0.0/104, as IPv4 peers have such addresses there

    Without a filter libzmq accepts every peer. If no allowed network fits the bound address, it therefore gets a filter
    that matches none. The list is for tcp: nodes of one host and user connect over ipc, which only they can open.
    Source: ZMQ_TCP_ACCEPT_FILTER; memberlist's CIDRsAllowed.
    """
    if not networks:
        return []
    version = ipaddress.ip_address(bound).version
    filters = [_filter(network, version) for network in networks]
    return [each for each in filters if each] or [NO_PEER[version]]


def _filter(network: IpNetwork, version: int) -> str:
    if network.version == version:
        return str(network)
    if version == 6:
        return f"::ffff:{network.network_address}/{MAPPED_BITS + network.prefixlen}"
    return ""  # no IPv6 peer reaches an IPv4 address
