"""What a program is told about a node of its host that it does not reach."""

import pytest

from tests.support.bus.queue_scripts import next_line
from tests.support.bus.scripts import scripts
from tests.support.node_process import free_port

pytestmark = pytest.mark.cluster

NODE = """
async def main():
    print("ready")
    await zc.forever()

zc.run(main, name={name!r}, topologies={topologies}, cookie="the cookie of this test")
"""
JOINING = """
async def main():
    print("ready")
    async with asyncio.timeout(30):
        while not any({text!r} in each for each in zc.node().reasons_to_be_alone()):
            await asyncio.sleep(0.05)
    print(zc.node().reasons_to_be_alone())

zc.run(main, name="second@127.0.0.1", topologies=[zc.Local()], cookie="the cookie of this test")
"""


def test_node_without_local_is_named(tmp_path):
    name = f"first@127.0.0.1:{free_port()}"
    with scripts(tmp_path) as start:
        earlier = start(JOINING.format(text="runs on this host"))
        start(NODE.format(name=name, topologies="[]"))
        assert f"{name} runs on this host, but has no Local topology" in next_line(earlier)


def test_node_with_our_cookie_is_not_suspected_of_another(tmp_path):
    """The peer closes each connection during the handshake, as an overloaded one does after its timeout."""
    failing_dials = """
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.runtime.connections.session_driver import SessionDriver

on_event = SessionDriver._on_dial_event
SessionDriver._on_dial_event = lambda self, peer, number, _: on_event(self, peer, number, DialEvent.HANDSHAKE_FAILED)
"""
    with scripts(tmp_path) as start:
        start(NODE.format(name="first@127.0.0.1", topologies="[zc.Local()]"))
        reasons = next_line(start(failing_dials + JOINING.format(text="handshake")))
        assert "overloaded or stopped" in reasons and "cookie" not in reasons
