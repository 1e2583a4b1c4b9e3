"""Many callers, links and monitors of what exits: the node's other work continues while they are notified."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.native.scheduler_network import Recorder, RunFunction, SchedulerNetwork, outcome, start_echo
from tests.support.running import run
from zmqcluster import _core as core
from zmqcluster.errors import NoConnectionError, ServerExited
from zmqcluster.exits import Kill, Killed, NoConnection, Shutdown
from zmqcluster.support.constants import NOTICES_MAX

COUNT = 3 * NOTICES_MAX + 7


async def call_it(pid: zc.Pid) -> Any:
    with pytest.raises(zc.ServerExited) as caught:
        await zc.call(pid, "wait", timeout_s=None)
    return caught.value.reason


async def link_it(pid: zc.Pid) -> Any:
    zc.trap_exits()
    zc.link(pid)
    return (await zc.receive(zc.Exit)).reason


async def monitor_it(pid: zc.Pid) -> Any:
    zc.monitor(pid)
    return (await zc.receive(zc.Down)).reason


class Busy(zc.GenServer):
    async def handle_call(self, request: Any, caller: zc.Call) -> None:
        await zc.forever()


@pytest.mark.parametrize("reason", [Kill(), Shutdown("enough")], ids=["killed", "told"])
@pytest.mark.parametrize("wait", [call_it, link_it, monitor_it])
def test_process_with_many_others_ends_then_each_hears_once_and_others_run_meanwhile(
    wait: Callable[[zc.Pid], Any], reason: Any
) -> None:
    async def main() -> None:
        heard: list[Any] = []
        server = await Busy.start()

        async def waiter(number: int) -> None:
            assert await wait(server.pid) == (Killed() if reason == Kill() else reason)
            heard.append(number)

        async def other() -> None:
            await zc.receive("continue")
            heard.append("other")

        for number in range(COUNT):
            zc.spawn(waiter, number)
        another = zc.spawn(other)
        await asyncio.sleep(1)
        zc.exit(server.pid, reason)
        zc.send(another, "continue")
        await asyncio.sleep(1)
        assert 0 <= heard.index("other") < COUNT - NOTICES_MAX
        heard.remove("other")
        assert sorted(heard) == list(range(COUNT))

    run(main)


def test_session_ends_then_the_first_hear_at_once_and_the_others_later(connected: SchedulerNetwork) -> None:
    here, there = Recorder(connected["a"]), start_echo(connected["b"])
    refs = [here.run(core.monitor, there) for _ in range(COUNT)]
    calls = [connected["a"].call(there, "hold", None) for _ in range(COUNT)]
    connected.run()
    connected.cut("a", "b")
    assert [call.done() for call in calls] == [True] * NOTICES_MAX + [False] * (COUNT - NOTICES_MAX)
    connected.run()
    assert {type(outcome(call)) for call in calls} == {NoConnectionError}
    assert here.messages == [core.Down(ref, there, NoConnection("b")) for ref in refs]


def test_linked_again_while_the_lost_links_are_told_then_the_new_link_stays(connected: SchedulerNetwork) -> None:
    here, there = Recorder(connected["a"]), [Recorder(connected["b"]) for _ in range(COUNT)]
    for each in there:
        here.run(core.link, each.pid)
    connected.run()
    connected.cut("a", "b")
    connected.connect("a", "b")
    last = there[-1].pid
    for function in (core.unlink, core.link):
        connected["a"].deliver(here.pid, RunFunction(partial(function, last)))
    connected.run()
    assert len(here.messages) == COUNT - 1
    assert core.Exit(last, NoConnection("b")) not in here.messages
    connected["b"].exit(last, last, Kill())
    connected.run()
    assert here.messages[-1] == core.Exit(last, Killed())


def test_node_closes_then_all_hear_at_once(network: SchedulerNetwork) -> None:
    server = start_echo(network["a"])
    calls = [network["a"].call(server, "hold", None) for _ in range(COUNT)]
    network.turn()
    network["a"].close()
    assert {type(outcome(call)) for call in calls} == {ServerExited}
