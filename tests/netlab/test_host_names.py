"""Nodes that are named after their hosts, where each host gives its own name a loopback address, as Debian does."""

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from tests.support.netlab import Host, Lab
from tests.support.netlab.namespaces import enter_host
from tests.support.node_process import NodeProcess


class NamedHosts:
    """Starts nodes that are named after their hosts, boxa and boxb."""

    def __init__(self, lab: Lab, folder: Path, stack: ExitStack) -> None:
        self._lab = lab
        self._folder = folder
        self._stack = stack

    def start(self, name: str, topology: str, **options: str) -> NodeProcess:
        """Start the node ``a@boxa:7100`` on the host a of the lab."""
        host = self._lab[name.partition("@box")[2][0]]
        enter = partial(enter_host, host.namespace, self._lab.run_dir, self._hosts_file(host))
        node = NodeProcess(name, self._lab.run_dir, topology=topology, enter=enter, **options)
        return self._stack.enter_context(node)

    def _hosts_file(self, own: Host) -> Path:
        path = self._folder / own.name
        lines = [f"{'127.0.1.1' if host is own else host.address} box{host.name}\n" for host in self._lab]
        path.write_text("127.0.0.1 localhost\n" + "".join(lines))
        return path


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[NamedHosts]:
    with Lab(2, seed=7) as lab, ExitStack() as stack:
        yield NamedHosts(lab, tmp_path, stack)


def test_they_meet_and_so_does_a_neighbour(hosts: NamedHosts) -> None:
    """c knows only a, on the same host: b learns of it, and must not look for it on its own host."""
    a = hosts.start("a@boxa:7100", "b@boxb:7100")
    b = hosts.start("b@boxb:7100", "a@boxa:7100")
    b.expect("up a@boxa:7100")
    a.expect("up b@boxb:7100")
    hosts.start("c@boxa:7102", "a@boxa:7100").expect("up b@boxb:7100")
    b.expect("up c@boxa:7102")


def test_node_that_others_cannot_reach_then_both_logs_say_why(hosts: NamedHosts) -> None:
    a = hosts.start("a@boxa:7100", "", cookie="")
    assert "boxa is the loopback address 127.0.1.1 here, see /etc/hosts; without a cookie" in a.log()
    b = hosts.start("b@boxb:7100", "a@boxa:7100")
    b.await_log("cannot connect to a@boxa:7100: nobody listens there")
