"""Streams of plain servers, on one node and across two. The leak check of each test shows that nothing is left."""

import asyncio
import gc
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import dataclass

import pytest

import zmqcluster as zc
from tests.support.running import run
from zmqcluster.otp.streams.source import BUFFERED_BYTES_MAX, BUFFERED_ITEMS_MAX


class Empty(Exception):
    pass


@dataclass
class Word:
    text: str


class Tap(zc.GenServer):
    __slots__ = ("made",)

    def init(self) -> None:
        zc.trap_exits()
        self.made, self.ended, self.others = 0, 0, []

    def handle_info(self, message):
        self.others.append(message)

    @zc.stream
    async def count(self, stop: int = 10**9, *, pause_s: float = 0.0, size: int = 0) -> AsyncIterator[int | bytes]:
        try:
            for number in range(stop):
                self.made += 1
                yield bytes(size) if size else number
                if pause_s:
                    await asyncio.sleep(pause_s)
        finally:
            await asyncio.sleep(0.01)
            self.ended += 1

    @zc.stream(raises=Empty)
    async def fail(self, how: str) -> AsyncIterator[int]:
        yield 1
        if how == "unsendable":
            await asyncio.sleep(1)
            yield object()
        raise {"declared": Empty("dry"), "refusal": zc.Refusal(KeyError("k")), "bug": ValueError("oops")}[how]

    @zc.stream
    async def words(self) -> AsyncIterator[Word]:
        word = Word("")
        for word.text in "ab":
            yield word
        yield Word(str(await self.counts()))

    @zc.stream
    async def stubborn(self, traps: bool) -> AsyncIterator[int]:
        zc.trap_exits(traps)
        yield 0
        while True:
            with suppress(asyncio.CancelledError):
                await zc.forever()
            yield 1

    @zc.stream
    async def quiet(self) -> AsyncIterator[zc.Pid]:
        yield zc.self()
        with suppress(asyncio.CancelledError):
            await zc.forever()

    @zc.call
    def counts(self) -> tuple[int, int]:
        assert not self.others
        return self.made, self.ended

    @zc.call
    async def block(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class OldTap(zc.GenServer):
    pass


@pytest.fixture(params=["a", "b"], ids=["local", "remote"])
async def tap(request, cluster):
    tap = await Tap.start_on(cluster.full_name(request.param), name="tap")
    yield tap
    with suppress(zc.ClusterError):
        await zc.stop(tap)


async def read_all(stream):
    return [item async for item in stream]


async def assert_stopped(tap, cluster):
    await asyncio.sleep(0.5)
    assert (await tap.counts())[1] == 1
    assert not stream_processes(cluster)


def stream_processes(cluster):
    schedulers = [cluster.node(name).scheduler for name in cluster.running]
    labels = [str(scheduler.describe(pid)["label"]) for scheduler in schedulers for pid in scheduler.pids()]
    return [label for label in labels if "the stream" in label]


async def test_items_arrive_in_order_in_a_process_and_a_task(tap):
    assert await read_all(tap.count(1000)) == list(range(1000))
    assert await asyncio.create_task(read_all(Tap.at(("tap", tap.pid.node)).count(3))) == [0, 1, 2]
    assert await read_all(tap.count(0)) == []
    assert await tap.counts() == (1003, 3)


async def test_items_are_copied_and_self_is_a_handle(tap):
    assert await read_all(tap.words()) == [Word("a"), Word("b"), Word("(0, 0)")]


async def test_stream_and_server_do_not_wait_for_each_other(tap):
    stream = tap.count(3, pause_s=1)
    assert await anext(stream) == 0
    assert await tap.counts() == (1, 0)
    blocked = asyncio.create_task(tap.block(4))
    assert await read_all(stream) == [1, 2]
    assert not blocked.done()
    await blocked


@pytest.mark.parametrize(("size", "bound"), [(0, BUFFERED_ITEMS_MAX), (BUFFERED_BYTES_MAX // 4, 4)])
async def test_a_slow_reader_holds_the_generator_back(tap, size, bound):
    async with aclosing(tap.count(size=size)) as stream:
        for read in range(1, 2 * bound + 2):
            await anext(stream)
            await asyncio.sleep(0.05)
            assert (await tap.counts())[0] <= read + 2 * bound
    assert (await tap.counts())[1] == 1, "aclose waits for the cleanup"


@pytest.mark.parametrize(("how", "error"), [("declared", Empty), ("refusal", KeyError), ("bug", zc.ServerExited)])
async def test_an_error_follows_the_items_and_spares_the_server(tap, how, error, caplog):
    stream = tap.fail(how)
    assert await anext(stream) == 1
    with pytest.raises(error, match=r"dry|'k'|Tap.fail ended with Crashed.*oops"):
        await anext(stream)
    with pytest.raises(zc.UsageError, match="cannot be resumed"):
        await anext(stream)
    assert ("oops" in caplog.text) == (how == "bug")
    assert await tap.counts() == (0, 0)


async def test_an_item_that_cannot_be_sent_is_an_error(tap):
    with pytest.raises(zc.UnsendableReply):
        await read_all(tap.fail("unsendable"))


@pytest.mark.parametrize("pause_s", [0, 100])
async def test_break_stops_the_generator_without_the_collector(tap, cluster, pause_s):
    gc.disable()
    try:
        async for _ in tap.count(pause_s=pause_s):
            break
        await assert_stopped(tap, cluster)
    finally:
        gc.enable()


@pytest.mark.parametrize("is_reading", [True, False])
@pytest.mark.parametrize("death", ["cancel", "raise", "kill"])
async def test_the_death_of_the_reader_stops_the_generator(tap, cluster, death, is_reading):
    stream = tap.count(pause_s=100)  # this reference keeps it from being freed

    async def read():
        async with asyncio.timeout(1 if death == "raise" else None):
            await anext(stream)
            await (anext(stream) if is_reading else zc.forever())

    reader = zc.spawn(read) if death == "kill" else asyncio.create_task(read())
    await asyncio.sleep(2)
    if death == "kill":
        zc.exit(reader, zc.Kill())
    else:
        reader.cancel()
        await asyncio.gather(reader, return_exceptions=True)
    await assert_stopped(tap, cluster)


async def test_items_may_be_read_by_one_task_each(tap):
    stream = tap.count(3, pause_s=1)
    assert [await asyncio.ensure_future(anext(stream)) for _ in range(3)] == [0, 1, 2]
    assert await read_all(stream) == []


async def test_a_stream_that_times_out_in_the_mailbox_never_runs(tap, cluster):
    blocked = asyncio.ensure_future(tap.block(3))
    with pytest.raises(zc.CallTimeout):
        await anext(tap.count.within(1)())
    await blocked
    await asyncio.sleep(0.5)
    assert await tap.counts() == (0, 0)
    assert not stream_processes(cluster)


async def test_within_limits_the_wait_for_each_item(tap, cluster):
    with pytest.raises(zc.CallTimeout, match=r"the stream count on .* within 1"):
        await read_all(tap.count.within(1)(pause_s=2))
    await assert_stopped(tap, cluster)
    assert await read_all(tap.count.within(1)(5, pause_s=0.5)) == [0, 1, 2, 3, 4]
    assert await read_all(tap.count(2, pause_s=30)) == [0, 1]


async def test_another_task_may_close_but_not_read(tap, cluster):
    stream = tap.count(pause_s=100)
    reader = asyncio.create_task(read_all(stream))
    await asyncio.sleep(1)
    with pytest.raises(zc.UsageError, match="another task"):
        await anext(stream)
    await stream.aclose()
    assert await reader == [0]
    await assert_stopped(tap, cluster)


@pytest.mark.parametrize("reason", [zc.Normal(), zc.Kill()])
async def test_the_exit_of_the_server_is_an_error_after_the_items(tap, reason):
    stream, items = tap.count(), []
    items.append(await anext(stream))
    await (zc.stop(tap) if reason == zc.Normal() else asyncio.sleep(0.1, zc.exit(tap.pid, reason)))
    with pytest.raises(zc.ServerExited, match=r"Normal|Killed"):
        async for item in stream:
            items.append(item)
    assert items == list(range(len(items)))
    assert len(items) >= BUFFERED_ITEMS_MAX


@pytest.mark.parametrize("traps", [False, True])
async def test_a_generator_that_ignores_its_exit_is_stopped(tap, cluster, traps):
    async for _ in tap.stubborn(traps):
        break
    await asyncio.sleep(6)
    assert not stream_processes(cluster)


async def test_a_generator_that_returns_at_an_exit_signal_is_not_complete(tap):
    stream = tap.quiet()
    zc.exit(await anext(stream), zc.Shutdown())
    with pytest.raises(zc.ServerExited, match="Shutdown"):
        await anext(stream)


@pytest.mark.parametrize("is_reading", [True, False])
@pytest.mark.parametrize("fault", ["crash", "stop", "cut"])
async def test_the_loss_of_the_servers_node_is_an_error(cluster, fault, is_reading):
    tap = await Tap.start_on(cluster.full_name("b"))
    stream = tap.count(pause_s=100)
    await anext(stream)
    read = asyncio.ensure_future(anext(stream)) if is_reading else anext(stream)
    await asyncio.sleep(0.1)
    cluster.cut({"a", "c"}, {"b"}) if fault == "cut" else getattr(cluster, fault)("b")
    await asyncio.sleep(10)
    cluster.heal()
    await asyncio.sleep(10)
    assert not stream_processes(cluster)
    with pytest.raises((zc.NoConnectionError, zc.ServerExited) if fault == "stop" else zc.NoConnectionError):
        await read
    if fault == "cut":
        assert await tap.counts() == (1, 1)
        await zc.stop(tap)


@pytest.mark.parametrize("fault", ["crash", "stop"])
async def test_the_loss_of_the_readers_node_stops_the_generator(cluster, fault):
    tap = await Tap.start_link()
    cluster.spawn("b", read_all, tap.count(pause_s=100))
    await asyncio.sleep(1)
    getattr(cluster, fault)("b")
    await asyncio.sleep(5)
    await assert_stopped(tap, cluster)


async def test_a_subclass_extends_a_stream_with_super(node):
    class Doubled(Tap):
        @zc.stream
        async def count(self, stop):
            async for number in super().count(stop):
                yield 2 * number

    assert await read_all((await Doubled.start_link()).count(3)) == [0, 2, 4]


async def test_a_state_machine_has_streams(node):
    class Door(zc.StateMachine):
        def initial(self):
            self.code = "12"
            return self.locked

        def locked(self, event):
            return None

        @zc.stream
        async def digits(self):
            for digit in self.code:
                yield digit

    assert await read_all((await Door.start_link()).digits()) == ["1", "2"]


async def test_a_server_without_the_method_says_so(cluster):
    old = await OldTap.start_on(cluster.full_name("b"))
    with pytest.raises(zc.NoSuchMethod, match=r"has no stream 'count'.* may be another release"):
        await anext(Tap.at(old.pid).count())
    await zc.stop(old)


async def test_mistakes_of_the_reader_are_explained(node):
    tap = await Tap.start_link()
    with pytest.raises(zc.UsageError, match=r"write `async for item in server.count\(...\)`"):
        await tap.count()
    with pytest.raises(zc.UsageError, match="async for"):
        list(tap.count())
    with pytest.raises(zc.UsageError, match="is a method"):
        await read_all(tap.count)
    with pytest.raises(zc.UsageError, match="needs a server"):
        Tap.count()
    with pytest.raises(zc.ConfigError, match="a timeout"):
        tap.count.within("1")
    with pytest.raises(TypeError, match="unexpected keyword argument 'nope'"):
        await anext(tap.count(nope=1))
    assert await tap.counts() == (0, 0)


def test_mistakes_in_the_class_are_explained():
    async def one(self):
        return 1

    def plain(self):
        yield 1

    async def start(self):
        yield 1

    for function, advice in [(one, "use @zc.call"), (plain, "write `async def`"), (start, "own"), (Empty, "raises=")]:
        with pytest.raises(zc.ConfigError, match=advice):
            zc.stream(function)


@pytest.mark.parametrize("is_sending", [True, False])
def test_a_client_that_disconnects_stops_the_generator_of_a_response(is_sending):
    responses = pytest.importorskip("starlette.responses")

    async def main():
        tap, got_chunk = await Tap.start_link(), asyncio.Event()

        async def receive():
            await got_chunk.wait()
            return {"type": "http.disconnect"}

        async def send(message):
            if message.get("body"):
                got_chunk.set()
                await (zc.forever() if is_sending else asyncio.sleep(0))

        response = responses.StreamingResponse(tap.count(size=1, pause_s=100))  # stays referenced
        await asyncio.create_task(response({"type": "http"}, receive, send))
        await asyncio.sleep(1)
        assert await tap.counts() == (1, 1)

    run(main)
