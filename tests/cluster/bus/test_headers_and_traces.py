"""Headers and traces between real processes, also beside programs of the last release."""

import json

import pytest

from tests.support.bus.scripts import output
from tests.support.cookie import give_cookie
from tests.support.node_process import free_port
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

VALUES = "values = [bytes([7]) * size for size in (1, 128 * 1024 - 8, 600_000, 600_001, 600_002)]\n"
SUBSCRIBER = """
with zc.Bus("lab", {options}) as bus, bus.subscribe("t") as messages:
    print("ready")
    for value in values:
        message = messages.get(30)
        print(message.value == value, message.headers)
        bus.publish("next", None)
"""
PUBLISHER = """
with zc.Bus("lab", {options}) as bus, bus.subscribe("next") as answers:
    for value in values:
        bus.publish("t", value, headers={{"tenant": "a"}})
        answers.get(30)
"""
TRACED = """
import json
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

class Printer(SpanProcessor):
    def on_end(self, span):
        parent_id = span.parent and span.parent.span_id
        os.write(1, json.dumps([span.context.span_id, parent_id, f"{span.kind.name} {span.name}"]).encode() + b"\\n")

provider = TracerProvider()
provider.add_span_processor(Printer())
span = provider.get_tracer("test").start_as_current_span
zc.trace_calls(provider)
"""
SERVER = """
def plain():
    with span("in a thread"):
        pass

async def awaited():
    await asyncio.sleep(0)
    with span("in a task"):
        pass

async def main():
    with zc.Bus("lab") as bus:
        bus.serve("plain", plain)
        bus.serve("node's loop", awaited)
        async with zc.AsyncBus("lab") as other:
            await other.serve("own loop", awaited)
            is_done = asyncio.Event()
            async def finish():
                is_done.set()
            await other.serve("finish", finish)
            print("ready")
            await is_done.wait()

asyncio.run(main())
"""
CALLER = """
SERVICES = ["plain", "node's loop", "own loop"]

async def main():
    async with zc.AsyncBus("lab") as bus:
        with span("task"):
            for name in SERVICES:
                await bus.request(name, timeout_s=30)

asyncio.run(main())
with zc.Bus("lab") as bus:
    with span("thread"):
        for name in SERVICES:
            bus.request(name, timeout_s=30)
    asyncio.run(main())  # beside the loop of the node
    zc.trace_calls(enabled=False)
    bus.request("finish", timeout_s=30)
"""
PACKER = """
is_done = threading.Event()

def pack(message):
    bus.request("packed", timeout_s=30)
    is_done.set()

with zc.Bus("lab") as bus:
    bus.on("orders", pack)
    print("ready")
    is_done.wait(30)
"""
SHOP = """
is_packed = threading.Event()
with zc.Bus("lab") as bus:
    bus.serve("packed", is_packed.set)
    with span("order"):
        bus.publish("orders", 1)
    is_packed.wait(30)
"""
old = pytest.param(OLD, id="old", marks=needs_release)
new = pytest.param(NEW, id="new")
EXPECTED_LINES = ["True {'tenant': 'a'}"] * 5


@pytest.mark.parametrize(
    ("publishing", "subscribing"),
    [
        pytest.param(NEW, NEW, id="new"),
        pytest.param(NEW, OLD, id="old subscriber", marks=needs_release),
        pytest.param(OLD, NEW, id="old publisher", marks=needs_release),
    ],
)
def test_subscriber_of_the_same_host(start, publishing, subscribing):
    """The later long values are in shared memory."""
    subscriber = start(VALUES + SUBSCRIBER.format(options=""), python=subscribing)
    output(start(VALUES + PUBLISHER.format(options=""), python=publishing))
    assert output(subscriber).splitlines() == EXPECTED_LINES


@pytest.mark.parametrize("relay", [new, old])
def test_subscriber_behind_a_relay(start, relay, tmp_path):
    give_cookie(tmp_path)
    hub = f"hub@127.0.0.1:{free_port()}"
    options = f"topologies=[zc.Static([{hub!r}])]"
    start(f'with zc.Bus("lab", name={hub!r}) as bus: print("ready"); bus.wait()', host="hub", python=relay)
    subscriber = start(VALUES + SUBSCRIBER.format(options=options))
    output(start(VALUES + PUBLISHER.format(options=options), host="other"))
    assert output(subscriber).splitlines() == EXPECTED_LINES


def test_tap_shows_the_value(start):
    start("""
        with zc.Bus("lab") as bus:
            print("ready")
            while True:
                bus.publish("t", [1], headers={"tenant": "a"})
                time.sleep(0.05)
    """)
    tap = start("from zmqcluster.__main__ import main; main(['tap', 'lab'])")
    assert json.loads(tap.stdout.readline())["message"] == [1]


def paths_of(*programs):
    """Return the names from the root to each span without children."""
    spans = {span_id: rest for each in programs for span_id, *rest in map(json.loads, output(each).splitlines())}

    def path(span_id):
        parent_id, name = spans[span_id]
        return [name] if parent_id is None else [*path(parent_id), name]

    return sorted(map(path, spans.keys() - {parent_id for parent_id, _ in spans.values()}))


def test_trace_continues_from_threads_and_tasks_into_each_kind_of_function(start):
    server = start(TRACED + SERVER)
    caller = start(TRACED + CALLER)
    expected = [
        [f"INTERNAL {origin}", f"CLIENT {name}", f"SERVER {name}", f"INTERNAL {inner}"]
        for origin in ("task", "task", "thread")
        for name, inner in {"plain": "in a thread", "node's loop": "in a task", "own loop": "in a task"}.items()
    ]
    assert paths_of(caller, server) == sorted([*expected, ["SERVER finish"]])


def test_trace_continues_into_a_handler_and_its_request(start):
    packer = start(TRACED + PACKER)
    shop = start(TRACED + SHOP)
    assert paths_of(shop, packer) == [
        ["INTERNAL order", "PRODUCER publish orders", "CONSUMER process orders", "CLIENT packed", "SERVER packed"]
    ]


@needs_release
def test_server_of_the_last_release_answers_a_traced_request(start):
    start('with zc.Bus("lab") as bus: bus.serve("price", lambda: 7); print("ready"); bus.wait()', python=OLD)
    caller = start(TRACED + 'with zc.Bus("lab") as bus: assert bus.request("price", timeout_s=30) == 7')
    assert paths_of(caller) == [["CLIENT price"]]
