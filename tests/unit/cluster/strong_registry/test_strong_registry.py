"""StrongRegistry on one node, which votes alone: names, locks, state, and what bad input gets.

``tests/cluster/names/test_strong_registry_etcd.py`` runs those with ``on_node`` again, with etcd in the place of
the vote.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.support.running import end_of, now_ms, run, until
from zmqcluster.cluster.strong_registry.handle import StrongRegistry
from zmqcluster.errors import (
    AlreadyRegistered,
    AlreadyStarted,
    ConfigError,
    EncodeError,
    NoProcessError,
    NotRegistered,
    StartFailed,
    UsageError,
)
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid
from zmqcluster.network.etcd.settings import Etcd
from zmqcluster.otp.gen_server import GenServer, stop
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit, forever, is_alive, spawn
from zmqcluster.runtime.process import self as this_process

names = StrongRegistry("main")
cases: list[Callable[[], Awaitable[None]]] = []  # test_strong_registry_etcd.py runs them against etcd too


def on_node(function: Callable[[], Awaitable[None]]) -> Callable[[], None]:
    """Run an async test on a node with the registry."""
    cases.append(function)

    async def main() -> None:
        await names.start_link()
        await function()

    def run_test() -> None:
        run(main)

    run_test.__name__ = function.__name__
    return run_test


@on_node
async def test_a_registered_process_is_found_until_it_gives_the_name_back() -> None:
    token = await names.register("x", value={"region": "north"})
    me = this_process()
    assert names.lookup("x") == (me, {"region": "north"})
    assert (names.whereis("x"), names.keys(), names.count()) == (me, ["x"], 1)
    assert await names.locate("x") == (me, token)
    await names.unregister("x")
    assert (names.lookup("x"), names.count(), await names.locate("x")) == (None, 0, None)


@on_node
async def test_each_holder_has_a_greater_token() -> None:
    tokens = []
    for _ in range(5):
        tokens.append(await names.register("x"))
        await names.unregister("x")
    assert tokens == sorted(set(tokens))


@on_node
async def test_keys_are_compared_exactly() -> None:
    for key in (1, 1.0, True, "1", ("a", 1)):
        await names.register(key)
    assert sorted(map(repr, names.keys())) == ["'1'", "('a', 1)", "1", "1.0", "True"]


@on_node
async def test_the_name_of_a_process_that_has_ended_is_free_at_once() -> None:
    holder = spawn(forever)
    await names.register("x", holder)
    with pytest.raises(AlreadyRegistered) as taken:
        await names.register("x")
    assert taken.value.pid == holder
    exit(holder, Kill())
    await end_of(holder)
    assert names.whereis("x") is None
    await names.register("x")


@on_node
async def test_a_wait_that_ends_says_who_holds_the_name() -> None:
    await names.register("x", spawn(forever))
    began_ms = now_ms()
    with pytest.raises(AlreadyRegistered):
        await names.register("x", wait=True, timeout_s=0.5)
    assert 500 <= now_ms() - began_ms < 1_500


@on_node
async def test_a_process_that_waits_gets_the_name_in_turn() -> None:
    order = []

    async def wait(number: int) -> None:
        await names.register("x", wait=True)
        order.append(number)

    await names.register("x")
    for number in range(3):
        spawn(wait, number)
        await asyncio.sleep(0.01)
    await names.unregister("x")
    await until(lambda: order == [0, 1, 2])


@on_node
async def test_a_process_that_waits_is_found_as_soon_as_the_holder_has_ended() -> None:
    async def wait() -> None:
        await names.register("x", wait=True)
        await forever()

    first = spawn(forever)
    await names.register("x", first)
    second = spawn(wait)
    await asyncio.sleep(0.01)
    exit(first, Kill())
    await end_of(first)
    await until(lambda: names.whereis("x") == second)


# --- locks


@on_node
async def test_a_lock_lets_one_block_run_at_a_time() -> None:
    inside, most = 0, 0

    async def work() -> None:
        nonlocal inside, most
        async with names.lock("x"):
            inside += 1
            most = max(most, inside)
            await asyncio.sleep(0.01)
            inside -= 1

    for pid in [spawn(work) for _ in range(5)]:
        await end_of(pid)
    assert (inside, most) == (0, 1)


@on_node
async def test_a_lock_is_no_name() -> None:
    async with names.lock("x"):
        assert (names.whereis("x"), names.count(), names.state().names) == (None, 0, {})
        await names.register("x")


@on_node
async def test_trans_returns_the_result_and_unlocks_after_an_exception() -> None:
    async def double() -> int:
        return 42

    def fail() -> None:
        raise ValueError("x")

    with pytest.raises(ValueError, match="x"):
        await names.trans("x", fail)
    assert await names.trans("x", double, timeout_s=1.0) == 42
    assert await names.trans("x", lambda: 43) == 43


@on_node
async def test_a_lock_set_twice_is_free_after_two_unlocks() -> None:
    async def is_free() -> bool:
        try:
            async with names.lock("x", wait=False):
                return True
        except AlreadyRegistered:
            return False

    async def try_elsewhere() -> bool:
        found: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        async def attempt() -> None:
            found.set_result(await is_free())

        spawn(attempt)
        return await found

    token = await names.set_lock("x")
    assert await names.set_lock("x") == token
    await names.del_lock("x")
    assert not await try_elsewhere()
    await names.del_lock("x")
    assert await try_elsewhere()
    with pytest.raises(NotRegistered, match="is not registered as 'x'"):
        await names.del_lock("x")


@on_node
async def test_lock_shared_by_a_requester_is_held_until_the_last_unlock() -> None:
    steps: list[str] = []
    may_continue = asyncio.Event()

    async def share(name: str) -> None:
        await names.set_lock("x", "backup")
        steps.append(name)
        await may_continue.wait()
        await names.del_lock("x", "backup")
        steps.append("unlocked")
        await forever()

    async def wait_for_it() -> None:
        await names.set_lock("x", "restore")
        steps.append("other")
        await forever()

    sharers = [spawn(share, name) for name in "abc"]
    await until(lambda: sorted(steps) == ["a", "b", "c"])
    with pytest.raises(AlreadyRegistered):
        await names.set_lock("x", wait=False)
    with pytest.raises(NotRegistered):
        await names.del_lock("x", "backup")
    spawn(wait_for_it)
    exit(sharers[0], Kill())
    await end_of(sharers[0])
    assert len(steps) == 3
    may_continue.set()
    await until(lambda: sorted(steps[3:]) == ["other", "unlocked", "unlocked"])
    assert steps[3] == "unlocked"


def test_a_registry_that_is_stopped_takes_its_holders_along() -> None:
    async def main() -> None:
        supervisor = await Supervisor.start_link([names])
        holder = spawn(forever)
        await names.register("x", holder)
        await stop(supervisor)
        await Supervisor.start_link([names])
        await names.register("x")
        assert not is_alive(holder)

    run(main)


# --- names of servers


class Server(GenServer):
    pass


@on_node
async def test_a_server_has_the_name_and_a_second_one_does_not_start() -> None:
    server = await Server.start(name=names.via("server"))
    assert Server.at(names.via("server")).pid == names.whereis("server")
    with pytest.raises(AlreadyStarted):
        await Server.start(name=names.via("server"))
    await stop(server)
    assert await names.locate("server") is None


# --- what a node knows


@on_node
async def test_state_has_the_voters_and_the_names() -> None:
    token = await names.register("x")
    state = names.state()
    assert state.has_majority and len(state.voters) == 1 and state.heard == state.voters
    assert (state.names, state.silent_s) == ({"x": token}, 0.0)


# --- bad input


def test_voters_are_a_list_of_different_node_names() -> None:
    for voters in ("a@h", ["a"], ["a@h", "a@h"], [None]):
        bad: Any = voters
        with pytest.raises(ConfigError):
            StrongRegistry("x", voters=bad)


def test_a_backend_is_an_etcd_that_decides_alone() -> None:
    bad: Any = "http://a:2379"
    with pytest.raises(ConfigError, match="Etcd"):
        StrongRegistry("x", backend=bad)
    with pytest.raises(ConfigError, match="not both"):
        StrongRegistry("x", voters=["a@h:1"], backend=Etcd("a:2379"))


def test_an_etcd_needs_real_time() -> None:
    with pytest.raises(StartFailed, match="leave out backend="):
        run(StrongRegistry("x", backend=Etcd("a:2379")).start_link)


@on_node
async def test_bad_arguments_are_refused_before_anything_happens() -> None:
    bad: Any = "no pid"
    with pytest.raises(ConfigError, match="pid"):
        await names.register("x", bad)
    with pytest.raises(EncodeError):
        await names.register(object())
    with pytest.raises(EncodeError):
        await names.register("x", value=object())
    with pytest.raises(ConfigError, match="timeout_s"):
        await names.register("x", timeout_s=-1)
    with pytest.raises(NotRegistered):
        await names.unregister("x")
    me = this_process()
    with pytest.raises(NoProcessError):
        await names.register("x", Pid(me.node, me.incarnation, 999_999))
    assert names.count() == 0 and is_alive(me)


def test_a_node_without_the_registry_says_so() -> None:
    async def main() -> None:
        with pytest.raises(UsageError, match="no strong registry 'main' runs"):
            await names.register("x")
        with pytest.raises(UsageError):
            names.whereis("x")

    run(main)


@on_node
async def test_the_name_of_a_killed_process_is_not_found_in_the_same_turn() -> None:
    pid = spawn(forever)
    await names.register("killed", pid)
    exit(pid, Kill())
    assert not is_alive(pid)
    assert (names.whereis("killed"), names.lookup("killed"), names.via("killed").whereis()) == (None, None, None)
    await names.register("killed", wait=True)
    assert names.whereis("killed") == this_process()
