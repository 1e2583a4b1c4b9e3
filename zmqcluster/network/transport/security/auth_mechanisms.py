"""Authentication mechanisms and credentials, and the steps by which a running cluster changes its encryption.

    encryption=      listens            dials                       connects to, besides itself
    curve            CURVE              CURVE                       listen_curve
    listen_curve     CURVE              CURVE, then challenge       curve, listen_none
    listen_none      challenge          CURVE, then challenge       listen_curve, none
    none             challenge          challenge                   listen_none

A session needs a connection in each direction, and nodes of adjacent steps have both. A cluster that changes one step
at a time, node by node, stays connected. On the two steps in the middle an attacker on the network can keep
connections from being encrypted: do not stay there. Without a cookie there is no mechanism, and only this user can
reach the node. Source: memberlist's GossipVerifyIncoming and GossipVerifyOutgoing, which are rolled out like this.

Nodes of one user on one host connect over ipc sockets in the run directory, which the kernel closes to all other users.
There a password replaces CURVE (``Credentials.for_endpoint``): it separates clusters of different cookies. Encryption
would add no protection, because a process that can open the socket can read the memory of both ends, and it would halve
the bytes per second.
"""

from collections.abc import Sequence
from enum import Enum
from typing import Literal, get_args

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.security.keyring import CookieKey
from zmqcluster.support.frozen import frozen

Encryption = Literal["curve", "listen_curve", "listen_none", "none"]


class Mechanism(Enum):
    """How a connection is authenticated before its first frame is accepted."""

    NULL = "null"  # not at all: there is no cookie
    LOCAL = "local"  # PLAIN with a password derived from the cookie, within the run directory
    CHALLENGE = "challenge"  # PLAIN with an auth token, then mutual authentication; see auth_token and mutual_auth
    CURVE = "curve"


@frozen
class Credentials:
    """A mechanism and the key it uses."""

    mechanism: Mechanism
    key: CookieKey | None = None

    def for_endpoint(self, endpoint: str) -> Credentials:
        """Return the credentials to use at ``endpoint``: over ipc a password replaces CURVE."""
        is_local = self.mechanism is Mechanism.CURVE and endpoint.startswith("ipc://")
        return Credentials(Mechanism.LOCAL, self.key) if is_local else self


NO_CREDENTIALS = Credentials(Mechanism.NULL)
SERVER_MECHANISM = {
    "curve": Mechanism.CURVE,
    "listen_curve": Mechanism.CURVE,
    "listen_none": Mechanism.CHALLENGE,
    "none": Mechanism.CHALLENGE,
}
CLIENT_MECHANISMS = {
    "curve": (Mechanism.CURVE,),
    "listen_curve": (Mechanism.CURVE, Mechanism.CHALLENGE),
    "listen_none": (Mechanism.CURVE, Mechanism.CHALLENGE),
    "none": (Mechanism.CHALLENGE,),
}


def check_encryption(encryption: str) -> None:
    """Check the value of ``encryption=``.

    Raises:
        ConfigError: it is unknown.
    """
    if encryption not in get_args(Encryption):
        raise ConfigError(f"encryption={encryption!r} is not one of {', '.join(get_args(Encryption))}")


def server_credentials(encryption: Encryption, primary: CookieKey | None) -> Credentials:
    """Return the credentials with which a node listens."""
    return Credentials(SERVER_MECHANISM[encryption], primary) if primary else NO_CREDENTIALS


def client_credentials(encryption: Encryption, keys: Sequence[CookieKey]) -> tuple[Credentials, ...]:
    """Return the credentials with which a node dials, in the order to try them: each mechanism with all ``keys``."""
    if not keys:
        return (NO_CREDENTIALS,)
    return tuple(Credentials(mechanism, key) for mechanism in CLIENT_MECHANISMS[encryption] for key in keys)
