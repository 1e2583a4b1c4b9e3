"""Handlers whose server runs the other release, and the shutdown of real programs whose servers have handlers."""

import os
import signal

import pytest

import zmqcluster as zc
from tests.support.bus.queue_scripts import next_line
from tests.support.bus.scripts import scripts
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

COMMON = """
bus = zc.AsyncBus("bank")

class Methods:
    @zc.call
    def divide(self, number, by):
        return number // by

    @zc.call
    def greet(self):
        return "hello"

class Till(Methods, zc.GenServer):
    pass

class Account(Methods, zc.GenServer, durable="accounts"):
    total: int = 0

accounts = zc.Workers(Account)
guests = zc.Workers(Account, supervisor=zc.ClusterSupervisor("accounts", hosts=False))

def run(name, children, handle=None):
    async def main():
        await zc.Supervisor.start_link([bus, *children])
        if handle is not None:
            await bus.serve("divide", handle.divide)
            await bus.serve("greet", handle.greet)
        print("ready")
        await zc.forever()

    zc.run(main, name=f"{name}@127.0.0.1", topologies=[zc.Local()], store=STORE)
"""


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("HOME", str(tmp_path))
    head = f"STORE = {str(tmp_path / 'bank.db')!r}\n{COMMON}"
    with scripts(tmp_path) as start_script:
        yield lambda python, source: start_script(head + source, python=python)


@pytest.mark.parametrize(("of_server", "of_service"), [(OLD, NEW), (NEW, OLD)], ids=["old server", "old service"])
@pytest.mark.parametrize(
    ("servers", "service"),
    [
        ("[zc.ChildSpec('till', Till, name='till')]", "[], Till.at(('till', 'server@127.0.0.1'))"),
        ("[accounts]", "[guests], guests['k']"),
    ],
    ids=["name", "worker"],
)
def test_service_calls_a_server_of_the_other_release(start, of_server, of_service, servers, service):
    start(of_server, f"run('server', {servers})")
    start(of_service, f"run('service', {service})")
    with zc.Bus("bank") as bus:
        assert [bus.request("divide", 12, by, timeout_s=30) for by in (2, 3)] == [6, 4]
        assert bus.request("greet", timeout_s=30) == "hello"
        with pytest.raises(zc.RemoteError, match="ZeroDivisionError"):
            bus.request("divide", 1, 0, timeout_s=30)
        assert bus.request("divide", 12, 4, timeout_s=30) == 3


REFUSING = """
class Desk(zc.GenServer, durable="desks"):
    total: int = 0
    roll_back_refusals = False

    @zc.call
    async def take(self, message):
        print(message.id, message.tries)
        if message.id not in SEEN:
            SEEN.add(message.id)
            self.total += message.id == "changed"
            if message.id == "slow":
                await asyncio.to_thread(os.open, message.value, os.O_RDONLY)
            elif message.id != "behind":
                raise zc.RemoteBusy("elsewhere", 1)

SEEN = set()
desk = Desk.at(("desk", "server@127.0.0.1"))

async def consume():
    await zc.Supervisor.start_link([bus])
    await bus.consume("t", desk.take, queue="q", retries=0, **OPTIONS)
    print("ready")
    await zc.forever()
"""
SERVER = REFUSING + "run('server', [zc.ChildSpec('desk', Desk, name='desk')])"
CONSUMER = REFUSING + "zc.run(consume, name='consumer@127.0.0.1', topologies=[zc.Local()], store=STORE)"
both_directions = pytest.mark.parametrize(
    ("of_server", "of_consumer"), [(OLD, NEW), (NEW, OLD)], ids=["old server", "old consumer"]
)


@both_directions
def test_message_without_room_loses_no_attempt(start, tmp_path, of_server, of_consumer):
    server = start(of_server, SERVER)
    start(of_consumer, "OPTIONS = {}" + CONSUMER)
    with zc.Bus("bank", store=str(tmp_path / "bank.db")) as bus:
        for message_id in ("unchanged", "changed"):
            bus.enqueue("t", None, id=message_id)
            assert [next_line(server), next_line(server)] == [f"{message_id} 1"] * 2


@both_directions
def test_withdrawn_message_loses_no_attempt(start, tmp_path, of_server, of_consumer):
    os.mkfifo(tmp_path / "go")
    server = start(of_server, SERVER)
    consumer = start(of_consumer, "OPTIONS = dict(timeout_s=0.5, concurrency=2)" + CONSUMER)
    with zc.Bus("bank", store=str(tmp_path / "bank.db")) as bus:
        bus.enqueue("t", str(tmp_path / "go"), id="slow")
        assert next_line(server) == "slow 1"
        bus.enqueue("t", None, id="behind")
        assert any("Desk.take has not started within 0.5 s" in line for line in consumer.stderr)
        (tmp_path / "go").write_text("")
        assert next_line(server) == "behind 1"


SINGLETON = """
class Meter(zc.GenServer):
    async def init(self):
        await bus.on("readings", self.hear)
        await bus.serve("where", self.where)

    @zc.cast
    def hear(self, reading):
        print(1 // reading.value)

    @zc.call
    def where(self):
        return zc.node().name

class Converter(zc.GenServer):
    async def init(self):
        await bus.on("files", convert)

async def convert(message):
    print("converting")
    while not os.path.exists(message.value):
        await asyncio.sleep(0.01)

hosts = zc.ClusterSupervisor("hosts")
"""


def test_singleton_works_after_sigterm_until_an_unrelated_handler_has_finished(start, tmp_path):
    program = start(NEW, SINGLETON + "run('a', [Converter, hosts, zc.Singleton(hosts, 'meter', Meter)])")
    with zc.Bus("bank") as bus:
        assert bus.request("where", timeout_s=30) == "a@127.0.0.1"
        assert bus.subscribers("files", min_count=1, timeout_s=30)
        bus.publish("files", str(tmp_path / "done"))
        assert next_line(program) == "converting"
        program.send_signal(signal.SIGTERM)
        while bus.subscribers("files"):
            bus.request("where", timeout_s=30)
        bus.publish("readings", 1)
        assert next_line(program) == "1"
        assert bus.request("where", timeout_s=30) == "a@127.0.0.1"
    (tmp_path / "done").touch()
    assert program.wait(30) == 0
