"""The history of a publishing node: the numbers of its messages, and which of them it keeps."""

from tests.support.bus.endpoint_world import LONG_VALUE
from tests.support.bus.endpoint_world import world as world

HISTORY_BYTES = 8 * 2**20
ENTRY_BYTES = 130
FILLER = bytes(30_000)
FLOOD_COUNT = 2 * HISTORY_BYTES // len(FILLER)


def numbers_of(messages):
    return [each.number for each in messages]


def history_of(world, scope="bus"):
    return world.histories().by_scope[f"zmqcluster.pubsub:{scope}"]


def kept(world, scope="bus"):
    return history_of(world, scope).all_entries()


def test_numbers_rise_across_topics_scopes_and_a_restart(world):
    published = []
    for _ in range(2):
        world.start("a")
        world.open("a", "lab")
        published += [world.publish(1, topic, scope) for topic in "tu" for scope in ("bus", "lab")]
        world.cluster.crash("a")
        world.cluster.run_ms(1)
    assert numbers_of(published) == sorted(set(numbers_of(published)))
    assert published[0].number > 0


def test_the_oldest_messages_are_evicted_beyond_the_bound(world):
    world.start("a")
    world.finish_start()
    published = [world.publish(FILLER) for _ in range(FLOOD_COUNT)]
    entry_bytes = ENTRY_BYTES + len(published[0].topic) + len(published[0].payload)
    kept_count = HISTORY_BYTES // entry_bytes
    assert kept(world) == published[-kept_count:]
    assert history_of(world).size_bytes == kept_count * entry_bytes


def test_a_long_payload_is_kept_only_during_the_start(world):
    world.start("a")
    first = world.publish(LONG_VALUE)
    (copy,) = kept(world)
    assert (copy.number, copy.time_ns, copy.payload) == (first.number, first.time_ns, bytes(first.payload))
    assert type(copy.payload) is bytes
    world.finish_start()
    long, short = world.publish(LONG_VALUE), world.publish(1)
    assert first.number < long.number < short.number
    assert [(each.number, each.payload) for each in kept(world)] == [
        (copy.number, copy.payload), (long.number, b""), (short.number, short.payload),
    ]


def test_first_broadcasts_survive_a_flood_until_the_start_is_over(world):
    world.start("a")
    published = [world.publish(FILLER) for _ in range(FLOOD_COUNT)]
    history = history_of(world)
    first = history.first_entries()
    assert len(first) > 100 and first == published[: len(first)]
    assert not history.is_complete and history.size_bytes <= HISTORY_BYTES
    assert first[-1] not in kept(world)
    world.finish_start()
    assert history.first_entries() == []
    assert kept(world)[-1] is published[-1]


def test_a_flood_leaves_the_first_broadcasts_of_another_scope(world):
    world.start("a")
    world.open("a", "lab")
    before = world.publish(1, scope="lab")
    for _ in range(FLOOD_COUNT):
        world.publish(FILLER)
    after = world.publish(2, scope="lab")
    assert history_of(world, "lab").is_complete
    assert kept(world, "lab") == [before, after]


def test_the_history_is_released_ten_seconds_after_the_last_bus_of_its_scope_has_closed(world):
    world.start("a")
    one, other = world.endpoints["a", "bus"], world.open("a")
    world.finish_start()
    message = world.publish(1)
    world.cluster.run_on("a", one.close)
    assert kept(world) == [message]
    world.cluster.run_on("a", other.close)
    world.cluster.run_ms(9_000)
    assert kept(world) == [message]
    world.cluster.run_ms(2_000)
    assert kept(world) == [] and history_of(world).size_bytes == 0
    world.open("a")
    later = world.publish(2)
    assert kept(world) == [later] and later.number > message.number


def test_first_broadcasts_outlive_their_bus_until_the_start_is_over(world):
    world.start("a")
    message = world.publish(1)
    world.cluster.run_on("a", world.endpoints["a", "bus"].close)
    assert kept(world) == [message]
    world.finish_start()
    assert kept(world) == []
