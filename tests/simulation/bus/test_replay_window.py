"""The window of a replay is small where live messages would wait behind it, and large elsewhere."""

import pytest

from tests.support.bus.bus_world import pair as pair
from tests.support.bus.bus_world import world as world
from tests.support.nodes.slow_links import SlowLinks

pytestmark = pytest.mark.usefixtures("quiet")

TILE = bytes(15_000)


def miss_tiles(world, count):
    """Return when the session after the cut begins."""
    world.cut()
    world.cluster.run_ms(3_000)
    world.publish(*[TILE] * count, topic="map")
    world.cluster.heal()
    world.cluster.eventually(lambda: world.cluster.node("a").nodes(), 15_000, step_ms=1)


def test_live_commands_wait_little_behind_a_replay_on_a_slow_link(pair, monkeypatch):
    """Live tiles fill 60 % of the link, and the rest takes 4.5 s for the missed ones."""
    SlowLinks(monkeypatch).bytes_per_s["b"] = 250_000
    commands, tiles = pair.subscribe(replay_s=0), pair.subscribe("map")
    now_s = pair.cluster.loop.time
    ages_s = []

    async def drive():
        async for command in commands.subscription:
            ages_s.append(now_s() - command.value)

    pair.cluster.spawn("b", drive)
    miss_tiles(pair, 30)
    for _ in range(55):
        pair.publish(TILE, topic="map")
        pair.publish(now_s(), every_ms=100)
    assert len(ages_s) == 55
    assert max(ages_s) < 0.4
    assert tiles.read(0) == [TILE] * 85


@pytest.mark.parametrize("latency_ms", [5, 100])
def test_replay_on_a_fast_link_takes_few_round_trips(pair, latency_ms):
    tiles = pair.subscribe("map")
    pair.cluster.weather(latency_ms=(latency_ms, latency_ms))
    miss_tiles(pair, 200)
    pair.cluster.run_ms(15 * 2 * latency_ms)
    assert tiles.read(0) == [TILE] * 200
