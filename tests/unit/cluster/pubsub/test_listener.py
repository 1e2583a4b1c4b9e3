"""``PubSub.listen`` in plain asyncio tasks. The leak check of each test shows that its process ends with the block."""

import asyncio

import pytest

import zmqcluster as zc

chat = zc.PubSub("chat")
online = zc.Presence("online", pubsub=chat)


@pytest.fixture
async def tree(node):
    yield await zc.Supervisor.start_link([chat, online])
    await asyncio.sleep(0.1)  # the timer with which the Presence collects its changes


async def test_a_task_gets_messages_in_order_until_the_block_ends(tree):
    async def handler():
        async with chat.listen("t") as messages:
            chat.broadcast_from("t", "own", messages.pid)
            for number in range(2000):
                chat.broadcast("t", number)
            assert [await anext(messages) for _ in range(1999)] == list(range(1999))
        assert [each async for each in messages] == []

    await asyncio.create_task(handler())
    await asyncio.sleep(0.1)
    assert chat.subscribers("t") == []


async def test_a_timeout_loses_no_message(tree):
    async with chat.listen("t") as messages:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(messages), 1)
        chat.broadcast("t", None)
        assert await anext(messages) is None


async def test_a_slow_listener_is_told_what_it_has_lost(tree, node):
    node.scheduler.mailbox_bytes_max = 1_000_000
    async with chat.listen("t") as messages:
        for _ in range(500):
            chat.broadcast("t", bytes(10_000))
            await asyncio.sleep(0.001)
        count = 0
        async for message in messages:
            if isinstance(message, zc.Lagged):
                break
            count += 1
    assert count < 200
    assert message == zc.Lagged("pubsub", "chat", "t", 500 - count)


async def test_a_presence_ends_with_a_cancelled_handler(tree):
    async def handler():
        async with chat.listen("t") as messages:
            online.track("t", "ada", pid=messages.pid)
            await zc.forever()

    async with chat.listen("t") as diffs:
        task = asyncio.create_task(handler())
        assert list((await anext(diffs)).joins) == ["ada"]
        task.cancel()
        assert list((await anext(diffs)).leaves) == ["ada"]
    assert online.list("t") == {}


async def test_a_list_at_the_start_overlaps_with_no_diff(tree):
    async def join():
        for number in range(50):
            online.track("t", str(number))
            await asyncio.sleep(0)
        await zc.forever()

    async def handler():
        async with chat.listen("t") as diffs:
            names = list(online.list("t"))
            while len(names) < 50:
                names += (await anext(diffs)).joins
        return names

    zc.spawn_link(join)
    assert sorted(map(int, await asyncio.create_task(handler()))) == list(range(50))


async def test_the_end_of_the_pubsub_is_an_error(tree):
    async with chat.listen("t") as messages:
        zc.unlink(tree.pid)
        await zc.stop(tree)
        with pytest.raises(zc.ServerExited, match="the subscription to 't' ended with Shutdown"):
            await anext(messages)
    with pytest.raises(zc.UsageError, match="chat"):
        await chat.listen("t").__aenter__()


async def test_mistakes_are_explained(tree):
    async def handler():
        with pytest.raises(zc.NotInProcess, match=r"pubsub\.listen"):
            chat.subscribe("t")
        with pytest.raises(zc.NotInProcess, match=r"pid=messages\.pid"):
            online.track("t", "ada")
        with pytest.raises(zc.UsageError, match="write `async with"):
            await anext(chat.listen("t"))
        with pytest.raises(zc.UsageError, match="write `async with"):
            await chat.listen("t")

    await asyncio.create_task(handler())


@pytest.mark.parametrize(("size_bytes", "burst_count"), [(20_000, 2), (100, 500)])
async def test_an_idle_listener_keeps_up_like_a_process(tree, node, size_bytes, burst_count):
    """The publisher sends more in each iteration of the loop than the listener's process hands on at once."""
    node.scheduler.mailbox_bytes_max = 2_000_000
    total = 200 * burst_count

    async def read() -> None:
        async with chat.listen("t") as messages:
            for number in range(total):
                assert await anext(messages) == (number, bytes(size_bytes))

    reader = asyncio.create_task(read())
    await asyncio.sleep(0.1)
    for number in range(total):
        chat.broadcast("t", (number, bytes(size_bytes)))
        if number % burst_count == 0:
            await asyncio.sleep(0)
    await reader


async def test_a_listener_that_feeds_itself_lets_others_run(tree):
    others = []
    async with chat.listen("t") as messages:
        for _ in range(10):
            chat.broadcast("t", bytes(10_000))
        for count in range(50_000):
            if count == 100:
                asyncio.get_running_loop().call_soon(others.append, "ran")
            chat.broadcast("t", await anext(messages))
        assert others
