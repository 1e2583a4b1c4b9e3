"""Which message a consumer fetches next, which consumer is woken for it, and when a consumer holds back."""

import asyncio
from concurrent.futures import BrokenExecutor

import pytest

import zmqcluster as zc
from tests.support.bus.queue_world import ObservedStore, QueueWorld, takes
from zmqcluster.testing import Simulation

pytestmark = pytest.mark.usefixtures("quiet")


def raises(error):
    async def work(_):
        raise error.with_traceback(None)

    return work


def test_retries_and_new_messages_take_turns(world):
    async def work(message):
        await asyncio.sleep(30)
        if message.id.startswith("down"):
            raise TimeoutError

    world.enqueue(*[f"down{number}" for number in range(5)], *"abcdefghij")
    world.consume("b", work)
    world.pass_s(20 * 30 + 10)
    assert [tries > 1 for _, _, tries in world.begun()[1:20]] == [False, True] * 9 + [False]


# --- wake-ups


@pytest.fixture
def crowd():
    """The producer a, and seven idle consumers whose messages take ten seconds."""
    with Simulation(1, list("abcdefgh"), timing=zc.Timing.lan(), store=ObservedStore()) as cluster:
        world = QueueWorld(cluster)
        for name in cluster.names:
            world.start(name)
        world.meet(2)
        for name in "bcdefgh":
            world.consume(name, lambda message: asyncio.sleep(0 if message.id.startswith("quick") else 10))
        world.enqueue("quick")
        world.pass_s(0.5)
        world.store.requests.clear()
        yield world


def test_message_costs_the_transactions_of_one_consumer(crowd):
    for number in range(20):
        crowd.enqueue(f"quick{number}")
        crowd.pass_s(0.1)
    assert len(crowd.handled()) == 21
    assert crowd.store.requests.total() - crowd.store.requests["a"] == 2 * 20


def test_burst_reaches_all_idle_consumers(crowd):
    bus = crowd.buses["a"]
    crowd.run("a", lambda: asyncio.gather(*[bus.enqueue("t", each, id=each) for each in "1234567"]))
    crowd.pass_s(0.2)
    assert sorted(node for node, _, _ in crowd.begun()[1:]) == list("bcdefgh")


def test_frozen_consumer_delays_one_message_briefly(crowd):
    crowd.cluster.stall(crowd.tries[0].node)
    for each, within_s in (("quick1", 0.08), ("quick2", 0.03)):
        crowd.enqueue(each)
        crowd.pass_s(within_s)
        assert crowd.handled()[-1] == each


def test_consumer_that_becomes_busy_passes_on_a_due_time(crowd):
    began_s = crowd.now_s()
    crowd.enqueue("quick later", delay_s=1)
    crowd.enqueue("slow")
    crowd.pass_s(1.2)
    assert crowd.tries[-1].message.id == "quick later"
    assert 1 <= crowd.tries[-1].began_s - began_s <= 1.1


# --- a consumer that fails everything


def test_failing_consumer_leaves_the_retries_to_a_healthy_one(world):
    world.consume("b", raises(BrokenExecutor()), retries=3)
    world.consume("c", takes(0.1), retries=3)
    world.enqueue(*map(str, range(200)))
    world.pass_s(40)
    retries = [each for each in world.begun() if each[0] == "b" and each[2] > 1]
    assert len(retries) <= 20 + 25  # before it is noticed, and then one a second while retries wait
    assert len(world.handled()) >= 195


def test_only_consumer_retries_at_once_behind_bad_messages(world):
    async def work(message):
        if message.id != "good" or message.tries == 1:
            raise ValueError

    world.enqueue(*map(str, range(60)), "good")
    world.consume("b", work)
    world.pass_s(2)
    assert world.handled() == ["good"]


def test_one_success_ends_the_limit_on_retries(world):
    async def work(_):
        if is_down:
            raise ConnectionError

    is_down = True
    world.enqueue(*map(str, range(100)))
    world.consume("b", work)
    world.consume("b", work)
    world.pass_s(10)
    assert len([tries for _, _, tries in world.begun() if tries == 1]) == 100
    assert len(world.tries) <= 100 + 2 * (20 + 10)
    is_down = False
    world.pass_s(5)
    assert len(world.handled()) == 100


# --- retry_on


@pytest.mark.parametrize(
    ("retry_on", "error", "attempts_count"),
    [
        (OSError, ConnectionError(), 3),
        (OSError, KeyError(), 1),
        ((), ValueError(), 1),
        (lambda error: error.args == ("again",), ValueError("again"), 3),
        (lambda error: error.args == ("again",), ValueError("never"), 1),
        (lambda error: error.missing, ValueError(), 3),
        (KeyError, BrokenExecutor(), 3),
        (KeyError, zc.NoConnectionError("server", "it is down"), 3),
        (KeyError, SystemExit(), 3),
    ],
)
def test_retry_on_chooses_the_errors_that_are_retried(world, retry_on, error, attempts_count):
    world.consume("b", raises(error), retries=2, retry_on=retry_on)
    world.enqueue("m")
    world.pass_s(5)
    assert (world.store.tasks(), len(world.tries)) == ({"m": "failed"}, attempts_count)


@pytest.mark.parametrize("options", [{"timeout_s": 1}, {"kind": int}], ids=["timeout", "wrong type"])
def test_retry_on_does_not_apply_to_failures_outside_the_handler(world, options):
    world.consume("b", takes(100), retries=2, retry_on=KeyError, **options)
    world.enqueue("m")
    world.pass_s(10)
    assert world.store.tasks("failed_count") == {"m": 3}


@pytest.mark.parametrize("retry_on", ["OSError", [OSError], int, asyncio.sleep])
def test_bad_retry_on_is_refused(world, retry_on):
    with pytest.raises(zc.ConfigError, match="retry_on= is a class"):
        world.consume("b", retry_on=retry_on)
