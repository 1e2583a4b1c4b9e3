"""The specification of channel layers. Two layers of one process share only the Bus, as two processes do."""

import asyncio
import datetime
import functools
import time
from unittest.mock import AsyncMock, Mock

import pytest
from channels.exceptions import ChannelFull, MessageTooLarge
from django.utils.safestring import mark_safe

import zmqcluster as zc
from tests.support.bus.scripts import output, scripts
from tests.support.loops import eventually
from zmqcluster.adapters import channels as adapter

SCRIPT = """
from asgiref.sync import async_to_sync as sync
from zmqcluster.adapters.channels import ChannelLayer
layer = ChannelLayer("site")
"""


@pytest.fixture
def layers(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))
    monkeypatch.setattr(adapter, "TICK_S", 0.02)
    made = [adapter.ChannelLayer("site", capacity=3, channel_capacity={"tiny*": 1}) for _ in range(3)]
    yield made
    for layer in made:
        asyncio.run(layer.close())


@pytest.fixture
def skip_time(monkeypatch):
    def skip(seconds):
        monkeypatch.setattr(adapter, "monotonic", lambda: time.monotonic() + seconds)
        monkeypatch.setattr(adapter, "time", lambda: time.time() + seconds)

    return skip


def in_real_time(test):
    @functools.wraps(test)
    def run(**fixtures):
        asyncio.run(asyncio.wait_for(test(**fixtures), 40))

    return run


async def assert_empty(sender, reader, channel):
    await sender.send(channel, {"is": "last"})
    assert await reader.receive(channel) == {"is": "last"}


@pytest.mark.parametrize("sender", [0, 1], ids=["own", "other"])
@in_real_time
async def test_burst_of_sends_and_group_sends_keeps_its_order(layers, sender, monkeypatch):
    monkeypatch.setattr(adapter, "READING_S", 60)
    channel = await layers[0].new_channel()
    await layers[0].group_add("room", channel)
    await assert_empty(layers[sender], layers[0], channel)
    for number in range(0, 200, 2):
        await layers[sender].group_send("room", {"n": number})
        await layers[sender].send(channel, {"n": number + 1})
    assert [(await layers[0].receive(channel))["n"] for _ in range(200)] == list(range(200))


@in_real_time
async def test_change_of_a_foreign_membership_holds_when_it_returns(layers):
    owner, other, _ = layers
    channel = await owner.new_channel()
    await other.group_add("room", channel)
    await owner.group_send("room", {"n": 1})
    await other.group_discard("room", channel)
    await owner.group_send("room", {"n": 2})
    assert await owner.receive(channel) == {"n": 1}
    await assert_empty(owner, owner, channel)
    await owner.close()
    await other.group_discard("room", channel)


@in_real_time
async def test_named_channel_that_two_have_added_is_a_member_once(layers):
    one, other, reader = layers
    await asyncio.gather(one.group_add("room", "audit"), other.group_add("room", "audit"))
    await reader.group_send("room", {"n": 1})
    await reader.group_discard("room", "audit")
    await one.group_send("room", {"n": 2})
    assert await reader.receive("audit") == {"n": 1}
    for sender in (one, other):
        await assert_empty(sender, reader, "audit")


@in_real_time
async def test_named_channel_waits_for_a_reader_within_its_capacity(layers):
    sender, reader, _ = layers
    for channel, capacity in {"a..b": 3, "tiny": 1}.items():
        for number in range(capacity):
            await sender.send(channel, {"n": number})
        with pytest.raises(ChannelFull):
            await sender.send(channel, {})
        assert [(await reader.receive(channel))["n"] for _ in range(capacity)] == list(range(capacity))


@in_real_time
async def test_reader_that_stops_passes_its_messages_on(layers, skip_time):
    sender, first, second = layers
    await assert_empty(sender, first, "work")
    for number in range(3):
        await sender.send("work", {"n": number})
    skip_time(adapter.READING_S)
    assert sorted([(await second.receive("work"))["n"] for _ in range(3)]) == [0, 1, 2]


@in_real_time
async def test_full_channel_drops_with_one_warning(layers, caplog):
    layer = layers[0]
    channel = await layer.new_channel("tiny")
    await layer.group_add("room", channel)
    for number in range(5):
        await layer.group_send("room", {"n": number})
    await eventually(lambda: f"1 channels, such as {channel!r}, are over capacity" in caplog.text)
    assert await layer.receive(channel) == {"n": 0}
    await assert_empty(layer, layer, channel)


@in_real_time
async def test_messages_and_memberships_expire_and_are_forgotten(layers, skip_time):
    layer = layers[0]
    channel = await layer.new_channel()
    await layer.group_add("room", channel)
    await layer.send(channel, {})
    await layer.send("unread", {})
    skip_time(layer.expiry)
    await assert_empty(layer, layer, channel)
    skip_time(layer.group_expiry)
    await layer.group_send("room", {})
    await assert_empty(layer, layer, channel)
    skip_time(2 * layer.group_expiry)
    await eventually(lambda: not (layer._groups or layer._held or channel in layer._channels))


@in_real_time
async def test_expiry_in_a_named_channel_is_logged(layers, skip_time, caplog):
    for _ in range(2):
        await layers[0].send("work", {})
    skip_time(layers[0].expiry)
    await eventually(lambda: "2 messages to the channel 'work' have expired" in caplog.text)


@in_real_time
async def test_receive_raises_if_it_cannot_serve_and_then_tries_again(layers, monkeypatch):
    sender, reader, _ = layers
    with monkeypatch.context() as patch:
        patch.setattr(reader.bus, "serve", Mock(side_effect=OSError("planted")))
        with pytest.raises(OSError, match="planted"):
            await reader.receive("work")
    await assert_empty(sender, reader, "work")


@in_real_time
async def test_listener_that_fails_is_logged_and_replaced(layers, caplog, monkeypatch):
    sender, reader, _ = layers
    channel = await reader.new_channel()
    receiving = asyncio.create_task(reader.receive(channel))
    monkeypatch.setattr(reader, "_deliver_to_group", Mock(side_effect=OSError("planted")))
    await sender.group_send("room", {})
    await eventually(lambda: "a task of the channel layer has failed" in caplog.text)
    await sender.bus.subscribers(adapter.EVERYONE, min_count=1)
    await sender.send(channel, {"n": 1})
    assert await receiving == {"n": 1}


@in_real_time
async def test_foreign_message_costs_no_other_message(layers, caplog):
    sender, reader, _ = layers
    channel = await reader.new_channel()
    await sender.bus.publish(adapter.EVERYONE, None)
    await assert_empty(sender, reader, channel)
    assert "ignores a foreign message" in caplog.text


@in_real_time
async def test_flush_empties_all_layers(layers):
    owner, sender, flusher = layers
    channel = await owner.new_channel()
    await owner.group_add("room", channel)
    await owner.send(channel, {})
    await sender.send("work", {})
    await flusher.flush()
    await owner.group_send("room", {})
    await assert_empty(owner, owner, channel)
    await assert_empty(sender, owner, "work")


@in_real_time
async def test_flush_raises_if_a_process_does_not_confirm_it(layers, monkeypatch):
    monkeypatch.setattr(adapter, "CONFIRM_S", 0.05)
    await layers[0].flush()
    async with layers[1].bus.subscribe(adapter.EVERYONE):
        with pytest.raises(TimeoutError, match="only 0 of 1 processes"):
            await layers[0].flush()


@in_real_time
async def test_cancelled_receive_loses_nothing_and_a_close_ends_one(layers):
    layer = layers[0]
    channel = await layer.new_channel()
    receiving = asyncio.create_task(layer.receive(channel))
    await asyncio.sleep(0)
    await layer.send(channel, {"n": 1})
    receiving.cancel()
    assert await layer.receive(channel) == {"n": 1}
    receiving = asyncio.create_task(layer.receive(channel))
    await layer.close()
    with pytest.raises(zc.UsageError, match="closed"):
        await receiving


@in_real_time
async def test_values_arrive_as_through_redis_and_bad_input_is_refused(layers):
    owner, other, _ = layers
    channel = await owner.new_channel()
    await other.send(channel, {"pair": (1, bytes(2**20)), "html": mark_safe("<b>")})
    assert await owner.receive(channel) == {"pair": [1, bytes(2**20)], "html": "<b>"}
    with pytest.raises(TypeError, match="cannot send this date"):
        await other.group_send("room", {"day": datetime.date.min})
    with pytest.raises(TypeError, match="is a dict"):
        await other.send(channel, "text")
    with pytest.raises(TypeError, match="Channel name"):
        await other.receive("work.*")
    with pytest.raises(MessageTooLarge):
        await other.send(channel, {"file": bytes(adapter.MESSAGE_BYTES_MAX)})
    for layer, name in [(other, channel), (owner, owner.non_local_name(channel))]:
        with pytest.raises(zc.UsageError, match="has not returned that"):
            await layer.receive(name)
    for name, value in {"hosts": [], "capacity": "100", "expiry": 0}.items():
        with pytest.raises(zc.ConfigError, match=name):
            adapter.ChannelLayer("site", **{name: value})
    with pytest.raises(zc.ConfigError, match=r'add "CONFIG": {"scope": "myproject"}'):
        adapter.ChannelLayer()


def test_script_sends_before_its_exit_and_logs_what_nobody_has_read(tmp_path):
    reading = """
async def main():
    channel = await layer.new_channel()
    await layer.group_add("room", channel)
    work = asyncio.create_task(layer.receive("work"))
    await layer.bus.subscribers("named.work", min_count=1)
    print("ready")
    print(await work, await layer.receive(channel))
asyncio.run(main())
"""
    sending = """
sync(layer.send)("work", {"n": 1})
sync(layer.send)("unread", {})
sync(layer.send)("unread", {})
sync(layer.group_send)("room", {"n": 2})
"""
    with scripts(tmp_path) as start:
        reader = start(SCRIPT + reading)
        _, logged = start(SCRIPT + sending).communicate()
        assert "ends with 2 unread messages: {'unread': 2}" in logged
        assert "Traceback" not in logged
        assert output(reader) == "{'n': 1} {'n': 2}"


def test_script_that_has_sent_can_start_a_node(tmp_path):
    source = """
async def main():
    await layer.send("work", {"n": 1})
    print(await layer.receive("work"))
sync(layer.group_send)("room", {})
zc.run(main, name="app@localhost", topologies=[zc.Local()])
"""
    with scripts(tmp_path) as start:
        assert output(start(SCRIPT + source)) == "{'n': 1}"


def test_exit_leaves_the_consumers_of_a_daemon_thread_waiting(tmp_path):
    """That is each reload of ``runserver``. The hook runs after the Bus has closed."""
    hook = """
import atexit, threading
atexit.register(lambda: print(len(layer._channels[channel].waiters), len(layer._tasks), receiving.done()))
"""
    source = """
loop = asyncio.new_event_loop()
threading.Thread(target=loop.run_forever, daemon=True).start()
channel = asyncio.run_coroutine_threadsafe(layer.new_channel(), loop).result()
receiving = asyncio.run_coroutine_threadsafe(layer.receive(channel), loop)
asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result()
"""
    with scripts(tmp_path) as start:
        assert output(start(hook + SCRIPT + source)) == "1 0 False"


def test_send_returns_beside_a_busy_worker_and_the_exit_hands_the_messages_over(tmp_path):
    """The worker keeps the GIL until the sends have returned, and the default timeout of a request is over."""
    working = f"""
import ctypes, zmqcluster.adapters.channels
zmqcluster.adapters.channels.READING_S = 60
async def main():
    first = asyncio.create_task(layer.receive("work"))
    await layer.bus.subscribers("named.work", min_count=1)
    print("ready")
    await first
    while not os.path.exists("{tmp_path}/sent"):
        await asyncio.sleep(0.01)
    ctypes.PyDLL(None).system(b"cd {tmp_path}; touch busy; for i in $(seq 400); do [ -e free ] || sleep 0.1; done")
    print([(await layer.receive("work"))["n"] for _ in range(3)])
asyncio.run(main())
"""
    sending = f"""
os.chdir("{tmp_path}")
while not sync(layer.bus.subscribers)("named.work"):
    time.sleep(0.01)
sync(layer.send)("work", {{}})
while layer._held:
    time.sleep(0.01)
open("sent", "w").close()
while not os.path.exists("busy"):
    time.sleep(0.01)
for number in range(3):
    sync(layer.send)("work", {{"n": number}})
time.sleep(5)
atexit.register(lambda: open("free", "w").close())
"""
    with scripts(tmp_path) as start:
        worker = start(SCRIPT + working)
        assert "lost" not in start(SCRIPT + sending).communicate()[1]
        assert output(worker) == "[0, 1, 2]"


@in_real_time
async def test_unread_channels_are_not_polled_and_reach_a_later_reader(layers, monkeypatch):
    sender, reader, _ = layers
    for number in range(20):
        await sender.send(f"unread{number}", {"n": number})
    await eventually(lambda: len(sender._tasks) == 2)
    monkeypatch.setattr(sender, "_retry_held", AsyncMock(wraps=sender._retry_held))
    monkeypatch.setattr(sender.bus, "subscribers", Mock(wraps=sender.bus.subscribers))
    await eventually(lambda: sender._retry_held.await_count > 3)
    assert not sender.bus.subscribers.called
    assert await reader.receive("unread7") == {"n": 7}


@in_real_time
async def test_flush_withdraws_a_message_that_waits_for_its_reader(layers):
    sender, reader, flusher = layers
    async with reader.bus.subscribe("named.work"):  # as if the reader had stopped just after the sender has seen it
        await sender.send("work", {})
        await eventually(lambda: sender._channels["work"].handover is not None)
        await flusher.flush()
    await assert_empty(sender, reader, "work")


@in_real_time
async def test_close_tries_again_when_a_busy_reader_has_refused_a_message(layers, monkeypatch):
    """A worker that was busy for ``READING_S`` refuses the waiting message just before it reads again."""
    sender, reader, _ = layers
    monkeypatch.setattr(adapter, "TICK_S", 1.0)
    are_sent = asyncio.Event()
    offered = []

    async def take(payload, expiry_s):
        await are_sent.wait()
        offered.append(adapter.unpack_trusted(payload)["n"])
        return len(offered) > 1

    await reader.bus.serve("named.work", take)
    async with reader.bus.subscribe("named.work"):
        await sender.bus.subscribers("named.work", min_count=1)
        for number in range(3):
            await sender.send("work", {"n": number})
        await asyncio.sleep(adapter.HANDOVER_S)
        are_sent.set()
        await sender.close()
    assert offered == [0, 0, 1, 2]
