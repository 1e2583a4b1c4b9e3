"""``max_awake``: the servers that have been idle longest fall asleep."""

import asyncio
from collections.abc import AsyncIterator

import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore, saved_fields
from zmqcluster.durable.cleanup.sweeper import BUSY_S_MAX, FIRST_MESSAGE_S, AwakeLimit
from zmqcluster.durable.state.state_writer import awake_servers

KIND = "test evicted lamps"


class Lamp(zc.GenServer, durable=KIND):
    count: int = 0

    @zc.call
    def switch(self) -> int:
        self.count += 1
        return self.count

    @zc.call
    async def occupy(self, how: str, for_s: float) -> object:
        if how == "handler":
            await asyncio.sleep(for_s)
        elif how == "task":
            zc.spawn_link(asyncio.sleep, for_s)
        elif how == "asyncio":
            self.task = asyncio.create_task(self._glow(for_s))
        elif how == "job":
            self.burn.start(for_s)
        else:
            asyncio.get_running_loop().call_later(for_s, zc.reply, zc.caller(), None)
            return zc.NoReply()
        return None

    async def _glow(self, for_s: float) -> None:
        await asyncio.sleep(for_s)

    @zc.job
    async def burn(self, for_s: float) -> None:
        await asyncio.sleep(for_s)


@pytest.fixture(autouse=True)
async def limit(store: SlowStore) -> AsyncIterator[None]:
    limit = AwakeLimit(KIND, 2)
    yield
    limit.close()
    for state in awake_servers(KIND).states():
        zc.exit(state.pid, zc.Kill())


async def used(name: str) -> Lamp:
    lamp = await Lamp.start(name=name)
    await lamp.switch()
    return lamp


async def awake() -> str:
    await asyncio.sleep(0.2)
    return "".join(sorted(state.store_key.name for state in awake_servers(KIND).states()))


@pytest.mark.parametrize("wrong", [0, -1, 2.5, "10", True])
async def test_max_awake_is_a_positive_int(wrong: object) -> None:
    with pytest.raises(zc.ConfigError, match="max_awake is None, or an int of at least 1"):
        zc.Workers(Lamp, max_awake=wrong)


async def test_the_longest_idle_falls_asleep() -> None:
    first, _ = await used("a"), await used("b")
    await first.switch()
    await used("c")
    assert await awake() == "ac"
    assert await (await used("b")).switch() == 3
    assert await awake() == "bc"


@pytest.mark.parametrize("how", ["handler", "task", "asyncio", "job", "deferred reply"])
async def test_a_busy_server_is_passed_over(how: str) -> None:
    occupied = (await used("a")).occupy(how, 2.0)
    await asyncio.sleep(0.1)
    await used("b")
    await used("c")
    assert await awake() == "ac"
    await occupied
    await asyncio.sleep(10)
    await used("d")
    await used("e")
    assert await awake() == "de"


async def test_servers_with_unsaved_changes_stay_until_the_commit(
    store: SlowStore, caplog: pytest.LogCaptureFixture
) -> None:
    lamps = await asyncio.gather(*(Lamp.start(name=name) for name in "abcd"))
    store.away_until_s = asyncio.get_running_loop().time() + 2 * BUSY_S_MAX
    calls = [lamp.switch.within(None)() for lamp in lamps]
    await asyncio.sleep(2 * BUSY_S_MAX - 1)
    assert await awake() == "abcd"
    assert caplog.text.count(f"4 workers of {KIND} are awake on this node, and max_awake is 2") == 1
    assert await asyncio.gather(*calls) == [1] * 4
    assert await awake() == "cd"
    assert saved_fields(store, KIND, "a") == {"count": 1}


async def test_a_new_server_waits_for_its_first_message() -> None:
    await asyncio.gather(*(Lamp.start(name=name) for name in "abc"))
    assert await awake() == "abc"
    await asyncio.sleep(FIRST_MESSAGE_S)
    assert await awake() == "bc"
