"""Programs that were written for ZeroMQ alone, with ``connect:`` endpoints and messages of one frame."""

import json
import time
from typing import Any

import pytest
import zmq

from tests.support.gateway.site import Site, with_and_without_curve
from tests.support.node_process import await_text, free_port

WEATHER_SERVER = """
import itertools, sys, time, zmq

socket = zmq.Context().socket(zmq.PUB)
socket.bind(sys.argv[1])
for zipcode in itertools.cycle([10001, 10002, 94103]):
    socket.send_string(f"{zipcode} {sys.argv[2]} 40")
    time.sleep(0.005)
"""
WEATHER_CLIENT = """
import sys, zmq

socket = zmq.Context().socket(zmq.SUB)
socket.connect(sys.argv[1])
socket.setsockopt_string(zmq.SUBSCRIBE, sys.argv[2])
for _ in range(5):
    zipcode, temperature, humidity = socket.recv_string().split()
    print(zipcode, int(temperature))
"""
WEATHER_READER = """
import zmqcluster as zc

with zc.Bus("factory") as bus, bus.subscribe("10001") as updates:
    last = None
    for update in updates:
        if update.value != last:
            print(update.topic, update.value)
        last = update.value
"""
WEATHER_WRITER = """
import time, zmqcluster as zc

with zc.Bus("factory") as bus:
    while True:
        for topic in ("10002", "10001 east", "10001"):
            bus.publish(topic, "72 40")
        time.sleep(0.01)
"""
SHOP = """
import dataclasses, zmqcluster as zc

@dataclasses.dataclass
class Order:
    item: str
    count: int

def price(order: Order, discount: int = 0):
    return {"total": {"bolt": 12}[order.item] * order.count - discount}

with zc.Bus("factory") as bus, bus.subscribe("orders", Order) as orders:
    bus.serve("price", price)
    bus.publish("stock.open", {"open": True}, retain=True)
    print("ready")
    for order in orders:
        bus.publish(f"stock.{order.value.item}", {"sold": order.value.count})
"""
TEXT = ("--frames", "spaced", "--format", "raw")
ANY_PORT = "tcp://127.0.0.1:*"


def free_endpoint() -> str:
    return f"tcp://127.0.0.1:{free_port()}"


def output_of(program: Any) -> list[str]:
    return list(program.communicate(timeout=60)[0].splitlines())


def test_weather_server_may_start_late_and_restart(site: Site) -> None:
    endpoint = free_endpoint()
    reader = site.python("-c", WEATHER_READER)
    site.start_with("--in-pub", f"connect:{endpoint}", ">", *TEXT)
    for outage, temperature in enumerate([72, 68], 1):
        await_text(site.log, f"--in-pub connect:{endpoint}: unreachable ({outage} so far): Connection refused")
        server = site.python("-c", WEATHER_SERVER, endpoint, str(temperature))
        assert reader.stdout.readline() == f"10001 b'{temperature} 40'\n"
        await_text(site.log, "connected: the peer is reachable now")
        server.kill()
    await_text(site.log, "unreachable (3 so far)")
    assert site.stop()["in-pub"]["unreachable"] == 3


def test_weather_client_reads_a_bus(site: Site) -> None:
    site.python("-c", WEATHER_WRITER)
    site.start_with("--out", ANY_PORT, ">", *TEXT)
    for prefix in ("10001", "10001 ", "10001 72"):
        assert output_of(site.python("-c", WEATHER_CLIENT, site.endpoints["out"], prefix)) == ["10001 72"] * 5
    await_text(site.log, "a message to '10001 east': with --frames spaced, a topic cannot contain a space")


def test_weather_client_reads_its_server_through_two_gateways(site: Site) -> None:
    endpoint = free_endpoint()
    site.python("-c", WEATHER_SERVER, endpoint, "72")
    site.start_with("--in-pub", f"connect:{endpoint}", ">", *TEXT)
    site.start_with("--out", ANY_PORT, ">", *TEXT)
    assert output_of(site.python("-c", WEATHER_CLIENT, site.endpoints["out"], "10001")) == ["10001 72"] * 5


@pytest.mark.parametrize("mode", ["bound", "connected", "connected-curve", "connected-ipc"])
def test_send_json_and_recv_json(site: Site, mode: str) -> None:
    assert site.python("-c", SHOP).stdout.readline() == "ready\n"
    options = ["--frames", "bare"]
    for option, pattern in {"in": "orders", "requests": "price", "out": "stock.*"}.items():
        endpoint = f"ipc://{site.folder}/{option}" if mode == "connected-ipc" else free_endpoint()
        options += [f"--{option}", endpoint if mode == "bound" else f"connect:{endpoint}", pattern]
    site.start_with(*options, has_curve=mode == "connected-curve")
    open_socket = site.connect if mode == "bound" else site.bind

    stock = open_socket(zmq.SUB, subscribe=b"")
    assert stock.recv_json() == {"open": True}
    open_socket(zmq.PUSH).send_json({"item": "bolt", "count": 3})
    assert stock.recv_json() == {"sold": 3}
    prices = open_socket(zmq.REQ)
    for request, reply in [
        ({"item": "bolt", "count": 3}, {"total": 36}),
        ([{"item": "bolt", "count": 3}, 6], {"total": 30}),
        ({"item": "nut", "count": 1}, {"type": "RemoteError", "message": "KeyError: 'nut'"}),
    ]:
        prices.send_json(request)
        assert prices.recv_multipart() == [json.dumps(reply, separators=(",", ":")).encode()]
    assert {option: counts["passed"] for option, counts in site.stop().items()} == {"in": 1, "requests": 2, "out": 2}


def test_spaced_request_gets_one_frame_after_its_envelope(site: Site) -> None:
    site.start_program()
    site.start("--frames", "spaced")
    dealer = site.connect(zmq.DEALER)
    for envelope in ([], [b""], [b"7"], [b"7", b""]):
        dealer.send_multipart([*envelope, b'a.echo {"a": "b c"}'])
        assert dealer.recv_multipart() == [*envelope, b'ok {"a":"b c"}']
    assert site.request(b"secret []")[0].startswith(b'error {"type":"forbidden"')
    assert site.request(b"a.echo", b"[1]")[0].startswith(b'error {"type":"malformed"')


@with_and_without_curve
def test_connected_endpoint_has_the_limits_of_a_bound_one(site: Site, has_curve: bool) -> None:
    endpoints = ("--in", f"connect:{free_endpoint()}", "a.>", "--out", f"connect:{free_endpoint()}", "a.>")
    site.start_with(*endpoints, "--max-bytes", "10000", has_curve=has_curve)
    site.bind(zmq.PULL, "out")
    await_text(site.log, "must be a SUB")
    push = site.bind(zmq.PUSH)
    for frames in ([b"a.x", b"1"], [b"1"], [b"secret", b"1"], [b"a.x", b" " * 10_001], [bytes(30_000)] * 500):
        push.send_multipart(frames)
    await_text(site.log, "was disconnected: its message has too many frames or bytes")
    while "'again' does not match" not in site.log.read_text():  # the gateway connects again
        push.send_multipart([b"again", b"1"])
        time.sleep(0.05)
    counts = site.stop()["in"]
    assert (counts["passed"], counts["malformed"], counts["oversized"]) == (1, 1, 2)


def test_connected_endpoint_admits_only_listed_certificates(site: Site) -> None:
    endpoints = ("--in", f"connect:{free_endpoint()}", ">", "--out", f"connect:{free_endpoint()}", ">")
    site.start_with(*endpoints, has_curve=True)
    public, secret = zmq.curve_keypair()
    unlisted = site.bind(zmq.PUSH, curve_publickey=public, curve_secretkey=secret)
    site.keys = {}
    site.bind(zmq.SUB)
    for option in ("in", "out"):
        await_text(site.log, f"{site.endpoints[option]}: handshake")
    assert not unlisted.poll(0, zmq.POLLOUT), "a bound PUSH can send only after a handshake"
