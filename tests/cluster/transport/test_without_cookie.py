"""A node without a cookie uses neither TCP nor UDP. It meets the programs of its user, and of nobody else."""

import select
import socket

import pytest

from tests.support.bus.scripts import output, scripts
from tests.support.node_process import free_port
from tests.support.platforms import needs_proc
from tests.support.releases import NEW, OLD, needs_release
from tests.support.transport.open_ports import open_ports

pytestmark = pytest.mark.cluster

HUB = """
bus = zc.AsyncBus("payroll")
async def main():
    await zc.Supervisor.start_link([bus])
    await bus.serve("salary", lambda: 5000)
    print("ready")
    await zc.forever()
zc.run(main, name={name!r})
"""
CLIENT = """
with zc.Bus("payroll", topologies=[zc.Static([{name!r}])]) as bus:
    print(bus.request("salary", timeout_s=20))
"""
NODE = """
async def main():
    await zc.node().joined(1, 20)
    print(*zc.nodes())
zc.run(main, name={own!r}, topologies=[zc.Static([{name!r}])])
"""
MULTICAST_SERVICE = """
with zc.Bus("payroll", topologies=[zc.Multicast(port={port})]) as bus:
    bus.serve("salary", lambda: 5000)
    print("ready")
    bus.wait()
"""
MULTICAST_CLIENT = """
with zc.Bus("payroll", topologies=[zc.Multicast(port={port})]) as bus:
    print(bus.request("salary", timeout_s=20))
"""
PROBLEM = """
async def main():
    assert not await zc.node().connect({name!r}, endpoints={endpoints!r})
    print(zc.node().last_problem({name!r}))
zc.run(main, name="visitor@127.0.0.1")
"""


@pytest.fixture
def start(tmp_path):
    with scripts(tmp_path) as start:
        yield start


@needs_proc
def test_node_opens_no_port_and_another_account_is_told_to_make_a_cookie(start):
    name = f"hub@127.0.0.1:{free_port()}"
    hub = start(HUB.format(name=name))
    assert open_ports(hub.pid) == []
    assert "needs a cookie: run `zmqcluster cookie gen`" in output(
        start(PROBLEM.format(name=name, endpoints=()), host="other")
    )


@needs_proc
@pytest.mark.parametrize("of_client", [pytest.param(NEW, id="new"), pytest.param(OLD, id="old", marks=needs_release)])
def test_buses_with_multicast_meet_without_a_datagram_socket(start, of_client):
    port = free_port()
    service = start(MULTICAST_SERVICE.format(port=port))
    assert output(start(MULTICAST_CLIENT.format(port=port), python=of_client)).split() == ["5000"]
    assert open_ports(service.pid) == []


@pytest.mark.parametrize("is_announced", [False, True])
def test_node_dials_no_port_because_any_account_may_listen_there(start, is_announced):
    with socket.create_server(("127.0.0.1", 0)) as stranger:
        address = f"127.0.0.1:{stranger.getsockname()[1]}"
        endpoints = (f"tcp://{address}",) if is_announced else ()
        assert "needs a cookie" in output(start(PROBLEM.format(name=f"hub@{address}", endpoints=endpoints)))
        assert select.select([stranger], [], [], 0)[0] == []


@pytest.mark.parametrize(
    ("of_hub", "of_others"),
    [
        pytest.param(NEW, NEW, id="new"),
        pytest.param(OLD, NEW, id="old hub", marks=needs_release),
        pytest.param(NEW, OLD, id="new hub", marks=needs_release),
    ],
)
def test_programs_of_one_user_meet_by_names_with_ports(start, of_hub, of_others):
    name = f"hub@127.0.0.1:{free_port()}"
    start(HUB.format(name=name), python=of_hub)
    assert output(start(CLIENT.format(name=name), python=of_others)) == "5000"
    assert output(start(NODE.format(own=f"b@127.0.0.1:{free_port()}", name=name), python=of_others)) == name


@pytest.mark.parametrize(("name", "listed"), [("", ":7100"), (":7100", "")])
def test_list_finds_a_node_with_and_without_the_default_port(start, name, listed):
    start(HUB.format(name=f"hub@127.0.0.1{name}"))
    assert output(start(NODE.format(own="b@127.0.0.1", name=f"hub@127.0.0.1{listed}"))) == f"hub@127.0.0.1{name}"


def test_listen_is_refused_with_the_way_to_a_cookie(start):
    program = start(f"zc.run(zc.forever, name='hub@127.0.0.1', listen='127.0.0.1:{free_port()}')")
    assert "needs a cookie, because it opens a port: run `zmqcluster cookie gen`" in program.communicate()[1]
    assert program.returncode == 1


def test_node_that_is_listed_with_another_loopback_address_is_named(start):
    port = free_port()
    start(HUB.format(name=f"hub@127.0.0.1:{port}"))
    visitor = start('print("ready")' + NODE.format(own="b@127.0.0.1", name=f"hub@localhost:{port}"))
    assert f"this is hub@127.0.0.1:{port}, not hub@localhost:{port}; dial its own name" in visitor.stderr.readline()
