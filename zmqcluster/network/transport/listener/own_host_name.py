"""Own host name: a node that is named after its host is reachable, even if that name is a loopback address there.

    /etc/hosts of box1        127.0.1.1 box1        written by Debian and Ubuntu
    a@box1 listens at         0.0.0.0               and not at 127.0.1.1, which other hosts cannot reach
    it advertises to a peer   the address from which it dials that peer; see ``advertised_endpoints``

Rules: this applies only to a host's own name. Another name with a loopback address, as ``127.0.0.1 orders.local`` for
tests, is meant to be one. Without a cookie a node listens at no address. If other hosts cannot reach the
node, a warning at its start says why.
Source: hostname(1) of Debian; 127.0.1.1 stands for a host without a permanent address.
"""

import logging
import socket

from zmqcluster.ids import NodeName
from zmqcluster.network.transport.addresses import is_loopback
from zmqcluster.network.transport.listener.tcp_port import TcpPort
from zmqcluster.network.transport.security.cookie import GENERATE_ADVICE

ALL_ADDRESSES = ("0.0.0.0", "::")
DEBIAN_ADDRESS = "127.0.1.1"
LOOPBACK_NAMES = ("localhost", "ip6-localhost", "ip6-loopback")

log = logging.getLogger("zmqcluster.transport")


def listen_address(name: NodeName, address: str, port: int | None, *, has_cookie: bool) -> str:
    """Return the address to listen at. Log a warning if other hosts cannot reach it, although the name says so.

    Args:
        address: what the host in ``name`` resolves to here.
        port: None: any free one.
    """
    if not is_loopback(address) or name.host in (address, *LOOPBACK_NAMES) or name.host.endswith(".localhost"):
        return address
    everywhere = ALL_ADDRESSES[":" in address]
    if not has_cookie:
        problem = f"without a cookie it opens no port: {GENERATE_ADVICE}"
    elif address != DEBIAN_ADDRESS and not _is_own_name(name.host):
        problem = "name it by an address or, if the name is right elsewhere, use listen='0.0.0.0'"
    elif port is not None and not _is_free(everywhere, port):
        problem = f"port {port} of the other addresses is taken by another process"
    else:
        log.info("%s listens at all addresses, because %s is %s here", name, name.host, address)
        return everywhere
    text = "%s: other hosts cannot reach this node: %s is the loopback address %s here, see /etc/hosts; %s"
    log.warning(text, name, name.host, address, problem)
    return address


def _is_own_name(host: str) -> bool:
    """Return whether ``host`` is the name of this host, with or without its domain."""
    return host.partition(".")[0].lower() == socket.gethostname().partition(".")[0].lower()


def _is_free(address: str, port: int) -> bool:
    try:
        TcpPort(address, port).close()
    except OSError:
        return False
    return True
