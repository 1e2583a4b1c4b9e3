"""Three network namespaces: web processes behind a masquerading router, whose firewall allows only the nodes' ports.

web, 10.89.1.2 ──> router ──tcp to 7100, 7101 and their gossip ports──> nodes, 10.89.2.2

The web host accepts no connections, not even its own.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.netlab import namespaces
from tests.support.netlab.namespaces import run_command

NODES_ADDRESS = "10.89.2.2"
FRAME_PORTS, GOSSIP_PORTS = (7100, 7101), (17100, 17101)
ROUTER_RULES = f"""table ip lab {{
    chain translate {{ type nat hook postrouting priority 100; oifname "nodes" masquerade random; }}
    chain own {{ type filter hook input priority 0; policy drop; }}
    chain pass {{
        type filter hook forward priority 0; policy drop;
        ct state established accept
        iifname "web" tcp flags == syn tcp dport {set(FRAME_PORTS + GOSSIP_PORTS)} accept
    }}
}}"""
WEB_RULES = "table ip lab { chain own { type filter hook input priority 0; ct state new drop; }; }"


class Nat:
    """The hosts are "web", "router" and "nodes"."""

    def namespace(self, host: str) -> str:
        return f"zcnat{os.getpid()}{host}"

    def prefix(self, host: str) -> tuple[str, ...]:
        """Return the words that run a command on ``host``."""
        return "ip", "netns", "exec", self.namespace(host)

    def expire(self, *ports: int) -> None:
        """Forget the connections to ``ports``. Their packets are dropped from now on, and neither end is told."""
        for port in ports:
            run_command(*self.prefix("router"), "conntrack", "-D", "-p", "tcp", "--dport", str(port))

    def wire(self) -> None:
        for host, network in (("web", "10.89.1"), ("nodes", "10.89.2")):
            link = f"link add name {host} type veth peer name eth0 netns {self.namespace(host)}"
            self._ip("router", link, f"addr add {network}.1/24 dev {host}", f"link set dev {host} up")
            self._ip(host, "link set lo up", f"addr add {network}.2/24 dev eth0", "link set eth0 up")
            self._ip(host, f"route add default via {network}.1")
        run_command(*self.prefix("router"), "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        for host, rules in (("router", ROUTER_RULES), ("web", WEB_RULES)):
            run_command(*self.prefix(host), "nft", "-f", "-", text=rules)
        run_command(*self.prefix("router"), "conntrack", "-L")

    def _ip(self, host: str, *commands: str) -> None:
        run_command("ip", "-n", self.namespace(host), "-batch", "-", text="\n".join(commands) + "\n")


@contextmanager
def masquerading() -> Iterator[Nat]:
    """Set up the namespaces, or skip the test if a tool or a feature of the kernel is missing."""
    for tool in ("nft", "conntrack"):
        if shutil.which(tool) is None:
            pytest.skip(f"{tool} is not installed")
    namespaces.remove_stale(r"zcnat(\d+)[a-z]+")
    nat = Nat()
    with ExitStack() as stack:
        for name in map(nat.namespace, ("web", "router", "nodes")):
            namespaces.add(name)
            stack.callback(namespaces.remove, name)
        try:
            nat.wire()
        except RuntimeError as problem:
            pytest.skip(f"no masquerading here: {problem}")
        yield nat
