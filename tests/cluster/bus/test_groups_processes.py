"""Groups, PubSub and Presence between two OS processes, one of which is killed."""

import asyncio
import subprocess
import sys
from collections import Counter
from collections.abc import Callable

import pytest

import zmqcluster as zc
from tests.support.bus.group_node import CHAT, GROUPS, ONLINE
from tests.support.bus.pricer_node import PRICERS, Pricer
from tests.support.cookie import COOKIE
from tests.support.node_process import ROOT, free_name
from tests.support.running import run_real

pytestmark = pytest.mark.cluster

COUNT = 200


async def eventually(predicate: Callable[[], bool]) -> None:
    async with asyncio.timeout(20.0):
        while not predicate():
            await asyncio.sleep(0.01)


async def echoes(count: int) -> dict[int, list[object]]:
    """Receive the echoes of the members, by member."""
    received: dict[int, list[object]] = {}
    for _ in range(count):
        number, message = await zc.receive(tuple, timeout_s=20.0)
        received.setdefault(number, []).append(message)
    return received


def test_remote_members_get_messages_in_order_and_leave_when_killed() -> None:
    here, remote = free_name("here"), free_name("remote")

    async def main(child: subprocess.Popen[bytes]) -> None:
        await zc.Supervisor.start_link([GROUPS, CHAT, ONLINE])
        await eventually(lambda: len(GROUPS.get_members("members")) == 3 and "somebody" in ONLINE.list("room"))
        me = zc.self()
        for number in range(COUNT):
            assert GROUPS.broadcast("members", (me, number)) == 3
        assert await echoes(3 * COUNT) == {number: [*range(COUNT)] for number in range(3)}
        for number in range(COUNT):
            CHAT.broadcast("topic", (me, number))
        assert await echoes(3 * COUNT) == {number: [*range(COUNT)] for number in range(3)}

        ref, members = GROUPS.monitor("members")
        CHAT.subscribe("room")
        child.kill()
        left: zc.Left = await zc.receive(zc.Left, timeout_s=10.0)
        assert (left.ref, sorted(left.pids), left.reason) == (ref, sorted(members), "scope_down")
        diff: zc.PresenceDiff = await zc.receive(zc.PresenceDiff, timeout_s=10.0)
        assert [tracked.meta for tracked in diff.leaves["somebody"]] == [{"device": "desk"}]
        assert GROUPS.which_groups() == [] and ONLINE.list("room") == {}

    with subprocess.Popen([sys.executable, "-m", "tests.support.bus.group_node", remote, here], cwd=ROOT) as child:
        try:
            run_real(main, child, name=here, cookie=COOKIE, topologies=[zc.Static([remote])], timing=zc.Timing.local())
        finally:
            child.kill()


def test_sigterm_fails_no_call_to_a_picked_member() -> None:
    here, remote = free_name("here"), free_name("remote")
    answers: Counter[str] = Counter()

    async def call_until_no_member() -> None:
        with pytest.raises(zc.NoMember):
            while True:
                answers[await Pricer.at(PRICERS.pick("all")).price.within(60.0)()] += 1

    async def main(child: subprocess.Popen[bytes]) -> None:
        await zc.Supervisor.start_link([PRICERS])
        await eventually(lambda: bool(PRICERS.get_members("all")))
        callers = asyncio.gather(*(call_until_no_member() for _ in range(30)))
        await eventually(lambda: answers[remote] > 30)
        child.terminate()
        await callers
        await eventually(lambda: child.poll() == 0)

    with subprocess.Popen([sys.executable, "-m", "tests.support.bus.pricer_node", remote, here], cwd=ROOT) as child:
        try:
            run_real(main, child, name=here, cookie=COOKIE, topologies=[zc.Static([remote])])
        finally:
            child.kill()
