"""``zmqcluster gateway`` as a real process, with sockets of pyzmq and of Node.js."""

import json
import resource
import shutil
import socket
import time
from contextlib import ExitStack, suppress

import msgpack
import pytest
import zmq

from tests.support.gateway.site import NODE_MODULES, Site, with_and_without_curve
from tests.support.node_process import ROOT, await_text
from tests.support.platforms import needs_descriptors
from zmqcluster.tools.gateway.bridges import PEER_PREFIXES_MAX, PEER_SLOTS_MAX, PREFIXES_MAX

needs_node = pytest.mark.skipif(
    not (NODE_MODULES / "zeromq").exists() or shutil.which("node") is None,
    reason="needs Node.js, and `npm install --prefix build/node zeromq`",
)
GREETING = (b"\xff" + bytes(8) + b"\x7f\x03\x01NULL").ljust(64, b"\0")
# A busy machine needs more than the five seconds of a stop for 20,000 messages.
LONG_STOP = {"INPUT_S_MAX": 45.0, "OUTPUT_S_MAX": 45.0}


@with_and_without_curve
def test_each_socket_of_pyzmq(site: Site, has_curve: bool) -> None:
    site.start_program()
    site.start(has_curve=has_curve)
    dealer = site.connect(zmq.DEALER)
    for envelope in ([], [b""], [b"7"], [b"7", b""]):
        dealer.send_multipart([*envelope, b"a.echo", b"[5]"])
        assert dealer.recv_multipart() == [*envelope, b"ok", b"5"]
    subscriber = site.subscriber("a.x.", "a.x.y.", "a.z.o")
    publisher = site.connect(zmq.XPUB)
    publisher.recv()
    publisher.send_multipart([b"a.x.1", b"[1]"])
    assert subscriber.recv_multipart() == [b"a.x.1", b"[1]"]

    topics = ["a.x.y.1", "a.z.oslo", "a.x.2"] * 500  # overlapping prefixes keep the order, and repeat nothing
    assert site.request(b"a.emit", json.dumps([["a.unasked"] * 5_000 + topics]).encode()) == [b"ok", b"null"]
    for number, topic in enumerate(topics, 5_000):
        assert subscriber.recv_multipart() == [topic.encode(), b'{"celsius":%d}' % number]
    assert site.stop()["out"]["passed"] < 5_000


@needs_node
@with_and_without_curve
@pytest.mark.always
def test_each_socket_of_node_js(site: Site, has_curve: bool) -> None:
    site.start_program()
    site.start(has_curve=has_curve)
    names = ("curveServerKey", "curvePublicKey", "curveSecretKey")
    keys = {name: key.decode() for name, key in zip(names, site.keys.values(), strict=False)}
    source = (ROOT / "tests/support/gateway/peer.mjs").read_text(encoding="utf-8")
    lines = site.run_script("peer.mjs", source, json.dumps([site.endpoints, keys]))
    assert lines == ["ok true", "ok true", "a.in [1]", "a.in-pub [1]"]


@pytest.mark.parametrize("name", ["client.py", pytest.param("client.mjs", marks=needs_node)])
def test_example(site: Site, name: str) -> None:
    site.python(str(ROOT / "examples/gateway/plant.py"))
    site.start(pattern=">")
    source = (ROOT / "examples/gateway" / name).read_text(encoding="utf-8")
    source = source.replace("tcp://127.0.0.1:5556", site.endpoints["out"])
    source = source.replace("tcp://127.0.0.1:5557", site.endpoints["requests"])
    assert site.run_script(name, source) == ["ok 36", 'sensor.oslo {"celsius":4.5}']


def test_bad_messages_are_refused_and_counted(site: Site) -> None:
    site.start_program()
    site.start("--max-bytes", "1000")
    subscriber = site.subscriber("", "secret")
    push = site.connect(zmq.PUSH)
    malformed = [[b"a.x"], [b"a.x", b"[]", b"[]"], [b"a.*", b"[]"], [b"a.\xff", b"[]"]]
    malformed += [[b"a.x", payload] for payload in (b"{", b"", b'["\\ud800"]', b"[" * 200 + b"]" * 200)]
    bad = {"malformed": malformed, "oversized": [[b"a.x", b" " * 1001]], "forbidden": [[b"secret", b"[]"]]}
    for reason, messages in bad.items():
        for frames in messages:
            push.send_multipart(frames)
            status, error = site.request(*frames)
            assert (status, json.loads(error)["type"]) == (b"error", reason)
    push.send_multipart([b"a.good", b"1"])
    assert subscriber.recv_multipart() == [b"a.good", b"1"]
    site.request(b"a.emit", b'[["secret", "a.good"]]')
    assert subscriber.recv_multipart()[0] == b"a.good"
    error = site.request(b"a.fail", b"[]")[1]
    assert json.loads(error) == {"type": "RemoteError", "message": "ValueError: password=**********"}

    push.send_multipart([b"a.x", bytes(100_000)])
    site.connect(zmq.PUB, "in")
    for text in ("disconnected (", "a PUB needs --in-pub", "forbidden (1 so far): 'secret' does not match 'a.>'"):
        await_text(site.log, text)
    counts = site.stop()
    for reason, messages in bad.items():
        assert counts["in"][reason] == counts["requests"][reason] == len(messages)
    assert counts["out"]["forbidden"] == 1


def test_wrong_socket_that_waits_for_the_gateway_to_hang_up_is_explained(site: Site) -> None:
    site.start(ipc=True)
    with socket.socket(socket.AF_UNIX) as peer:
        peer.connect(str(site.folder / "in"))
        peer.sendall(GREETING + b"\x04\x19\x05READY\x0bSocket-Type\0\0\0\x03PUB")
        await_text(site.log, "a PUB needs --in-pub")


def test_curve_admits_only_listed_certificates(site: Site) -> None:
    site.start(has_curve=True)
    public, secret = zmq.curve_keypair()
    unlisted = site.connect(zmq.PUSH, curve_publickey=public, curve_secretkey=secret)
    unlisted.send_multipart([b"a.x", b"1"])
    site.keys = {}
    site.connect(zmq.SUB)
    for option in ("in", "out"):
        await_text(site.log, f"{site.endpoints[option]}: handshake")
    assert site.stop()["in"]["passed"] == 0


def test_slow_subscriber_loses_alone_and_sees_the_gap(site: Site) -> None:
    site.start("--format", "raw", "--sequence")
    slow = site.subscriber("a.x.", rcvhwm=1, rcvbuf=65_536)
    quick = site.subscriber("a.x.")
    push = site.connect(zmq.PUSH)
    payload = bytes(1_000_000)
    for number in range(1, 91):
        push.send_multipart([b"a.x.1", payload])
        assert quick.recv_multipart() == [b"a.x.1", payload, b"%d" % number]
    numbers = [0]
    while numbers[-1] <= 90:
        if slow.poll(20):
            numbers.append(int(slow.recv_multipart()[2]))
        else:
            push.send_multipart([b"a.x.1", b""])
    assert len(numbers) < 50
    slow.close()
    assert site.stop()["out"]["slow"] == 1


def test_floods_of_requests_and_prefixes_leave_room_for_others(site: Site) -> None:
    site.start_program()
    site.start("--format", "msgpack")
    dealer = site.connect(zmq.DEALER)
    for _ in range(PEER_SLOTS_MAX + 500):
        dealer.send_multipart([b"a.unserved", msgpack.packb([])])
    assert {msgpack.unpackb(dealer.recv_multipart()[1])["type"] for _ in range(500)} == {"overloaded"}
    padding = site.connect(zmq.DEALER)
    for _ in range(30):
        padding.send_multipart([b"x"] * 3_000 + [b"a.unserved", msgpack.packb([])])
    assert msgpack.unpackb(padding.recv_multipart()[-1])["type"] == "overloaded"
    site.subscriber(*(f"a.{number}." for number in range(PREFIXES_MAX + 10)), sndhwm=0)
    subscriber = site.subscriber("a.x.")
    assert site.request(b"a.emit", msgpack.packb([["a.x.1"]])) == [b"ok", msgpack.packb(None)]
    assert subscriber.recv_multipart() == [b"a.x.1", msgpack.packb({"celsius": 0})]


@with_and_without_curve
def test_endless_message_ends_only_its_connection(site: Site, has_curve: bool) -> None:
    site.start("--max-bytes", "10000", has_curve=has_curve)
    subscriber = site.subscriber("a.x.", heartbeat_ivl=1, heartbeat_timeout=60_000)
    site.connect(zmq.PUSH).send_multipart([bytes(30_000)] * 500)
    site.connect(zmq.DEALER).send_multipart([bytes(20)] * 50_000)
    site.connect(zmq.XSUB, "out").send_multipart([b"x" * 200] * 20_000)
    push = site.connect(zmq.PUSH)
    for _ in range(5_000):
        push.send_multipart([b"a.x.1", b"1".ljust(1_020)])
    for option in ("in", "requests", "out"):
        await_text(site.log, f"{site.endpoints[option]}: oversized (1 so far)")
    for _ in range(5_000):
        assert subscriber.recv_multipart() == [b"a.x.1", b"1"]


@with_and_without_curve
def test_only_current_prefixes_count_towards_their_limit(site: Site, has_curve: bool) -> None:
    site.start(has_curve=has_curve)
    changing = site.subscriber("a.x.", sndhwm=0)
    for number in range(PEER_PREFIXES_MAX + 1):
        changing.subscribe(f"a.x.{number}")
        changing.unsubscribe(f"a.x.{number}")
    changing.subscribe("last")
    await_text(site.log, "'last'")
    assert "disconnected" not in site.log.read_text()
    for number, (count, length) in enumerate([(PEER_PREFIXES_MAX + 1, 5), (2_000, 200)], 1):
        greedy = site.connect(zmq.SUB, sndhwm=0, reconnect_ivl=-1)
        greedy.subscribe("a.x.")
        for index in range(count):
            greedy.subscribe(str(index).ljust(length))
        await_text(site.log, f"overloaded ({number} so far)")
    site.connect(zmq.PUSH).send_multipart([b"a.x.1", b"1"])
    assert changing.recv_multipart() == [b"a.x.1", b"1"]


def test_subscriber_is_warned_of_its_own_limit_and_gets_all_prefixes_without_it(site: Site) -> None:
    site.start()
    topics = [b"a.x.%05d" % number for number in range(PEER_PREFIXES_MAX - 1)]
    with site.context.socket(zmq.SUB) as limited:
        limited.linger = 0
        for topic in topics[:2_000]:
            limited.subscribe(topic)
        limited.connect(site.endpoints["out"])
        await_text(site.log, "1,000 prefixes. ZeroMQ drops further ones in the peer, unless its SUB sets sndhwm to 0")
    subscriber = site.subscriber(*(topic.decode() for topic in topics), sndhwm=0)
    push = site.connect(zmq.PUSH)
    for topic in topics[::100]:
        push.send_multipart([topic, b"1"])
        assert subscriber.recv_multipart() == [topic, b"1"]
    assert list(site.stop()["out"]) == ["passed"]


@needs_descriptors(512)
def test_handshakes_of_strangers_give_way(site: Site) -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as stack:
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        resource.setrlimit(resource.RLIMIT_NOFILE, (512, limits[1]))  # 32 connections for each endpoint
        site.start(has_curve=True, ipc=True)
    for _ in range(2):
        peer = site.connect(zmq.REQ, reconnect_ivl=-1)
        for _ in range(2):
            peer.send_multipart([b"secret", b"[]"])
            assert peer.recv_multipart()[0] == b"error"
            for _ in range(40):
                stranger = site.stack.enter_context(socket.socket(socket.AF_UNIX))
                stranger.connect(str(site.folder / "requests"))
                assert stranger.recv(1) == b"\xff"


def test_flood_with_heartbeats_and_a_hangup_loses_nothing(site: Site) -> None:
    """Without the relay, libzmq aborts or drops the last messages."""
    site.start(ipc=True, **LONG_STOP)
    with socket.socket(socket.AF_UNIX) as peer:
        peer.connect(str(site.folder / "in"))
        peer.sendall(GREETING)
        assert b"READY" in peer.recv(92, socket.MSG_WAITALL)
        peer.sendall(b"\x04\x1a\x05READY\x0bSocket-Type\0\0\0\x04PUSH")
        peer.sendall((b"\x01\x03a.x\x00\x011" + b"\x04\x07\x04PING\0\0") * 20_000)
    assert site.stop()["in"] == {"passed": 20_000}


@pytest.mark.parametrize("ipc", [False, True], ids=["tcp", "ipc"])
def test_stop_publishes_what_was_pushed(site: Site, ipc: bool) -> None:
    program = site.start_program()
    site.start(ipc=ipc, **LONG_STOP)
    subscriber = site.subscriber("a.count", rcvhwm=0)
    with zmq.Context() as context, context.socket(zmq.PUSH) as push:
        push.connect(site.endpoints["in"])
        for number in range(20_000):
            push.send_multipart([b"a.count", b"%d" % number])
    assert list(site.stop()["in"]) == ["passed"]
    assert [int(subscriber.recv_multipart()[1]) for _ in range(20_000)] == list(range(20_000))
    assert program.stdout.readline() == "True\n"


def test_stop_disconnects_a_peer_that_keeps_sending(site: Site) -> None:
    site.start(QUIET_S=3.0)  # so that a pause of this process is not taken for the end of its messages
    subscriber = site.subscriber("a.x")
    push = site.connect(zmq.PUSH, reconnect_ivl=-1)
    push.send_multipart([b"a.x", b"1"])
    subscriber.recv_multipart()
    subscriber.close()
    site.gateway.terminate()
    began_s = time.monotonic()
    while site.gateway.poll() is None:
        with suppress(zmq.Again):
            push.send_multipart([b"a.y", b"1"], zmq.NOBLOCK)
        time.sleep(0.01)
    assert time.monotonic() - began_s >= 5, "a peer gets five seconds to finish sending"
    assert site.counts()["in"]["stopping"] == 1
    assert "was still sending when the gateway stopped" in site.log.read_text()


def test_stop_sends_waiting_messages_and_replies(site: Site) -> None:
    program = site.start_program()
    site.start(ipc=True, **LONG_STOP)
    assert site.request(b"a.echo", b"[1]") == [b"ok", b"1"]
    subscriber = site.subscriber("a.x.")
    witness = site.subscriber("a.y.")
    site.request(b"a.emit", json.dumps([["a.x.1"] * 20_000 + ["a.y.1"]]).encode())
    witness.recv_multipart()
    dealer = site.connect(zmq.DEALER)
    dealer.send_multipart([b"a.hold", b"[]"])
    assert program.stdout.readline() == "holding\n"
    site.gateway.terminate()
    for number in range(20_000):
        assert subscriber.recv_multipart()[1] == b'{"celsius":%d}' % number
    reply = b""
    while b"stopping" not in reply:
        dealer.send_multipart([b"a.echo", b"[1]"])
        reply = dealer.recv_multipart()[1]
    print("done", file=program.stdin, flush=True)
    assert dealer.recv_multipart() == [b"ok", b'"done"']
    assert list(site.counts()["out"]) == ["passed"]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("", "name an endpoint"),
        ("--out tcp://*:0 >", "needs CURVE"),
        ("--in tcp://[::]:0 >", "needs CURVE"),
        ("--out 5556 >", "not an endpoint"),
        ("--out ipc://{}/s a.>.b", "continues after"),
        ("--out ipc://{}/file >", "cannot be bound"),
        ("--out ipc://{}/s > --in ipc://{}/s >", "cannot be bound"),
        ("--in connect:tcp://127.0.0.1:* >", "must name the peer's host and port"),
        ("--in ipc://{}/s a.* --frames bare", "--in takes one topic or service"),
        ("--out ipc://{}/s > --frames spaced --sequence", "--sequence adds a frame"),
        ("--curve-key {}/file", "needs both"),
        ("--curve-key {}/file --curve-clients {}", "not a certificate"),
    ],
)
def test_unsafe_or_wrong_options_are_refused(site: Site, arguments: str, error: str) -> None:
    (site.folder / "file").write_text("public-key")
    result = site.host.run("gateway", "factory", *arguments.replace("{}", str(site.folder)).split())
    assert result.code == 2
    assert error in result.err
    assert (site.folder / "file").read_text() == "public-key"
