"""Calls are counted by method and outcome where their callers are, and some are timed."""

from itertools import count
from typing import Any

import pytest

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork, outcome, start_echo
from tests.support.running import arriving, end_of, run
from zmqcluster import _core as core
from zmqcluster.core import call
from zmqcluster.errors import CallTimeout, NoConnectionError, Refusal, ServerExited
from zmqcluster.exits import Kill
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.process import exit, spawn
from zmqcluster.support import constants


class Clerk(GenServer):
    """Answers, refuses, or is late."""

    @call
    def add(self, number: int) -> int:
        return number + 1

    @call
    def refuse(self) -> None:
        raise Refusal(ValueError("no"))

    @call
    def wait(self) -> core.NoReply:
        return core.NoReply()


def counts() -> dict[str, dict[str, int]]:
    """The outcomes of this node's calls, by the last part of the method's name."""
    return {
        name.rpartition(".")[2]: {
            outcome: number for outcome, number in zip(core.CALL_OUTCOMES, outcomes, strict=True) if number
        }
        for name, outcomes, _, _ in core.current_scheduler().call_counts()
    }


def test_each_outcome_is_counted_for_its_method() -> None:
    async def main() -> None:
        clerk = await Clerk.start()
        for number in range(3):
            await clerk.add(number)
        with pytest.raises(ValueError, match="no"):
            await clerk.refuse()
        with pytest.raises(CallTimeout):
            await clerk.wait.within(0.05)()
        impatient = spawn(clerk.wait)
        await arriving()
        exit(impatient, Kill())
        await end_of(impatient)
        waiting = clerk.wait()
        exit(clerk.pid, Kill())
        with pytest.raises(ServerExited):
            await waiting
        with pytest.raises(Exception, match="No process"):
            await clerk.add(1)
        assert counts() == {
            "add": {"ok": 3, "noproc": 1},
            "refuse": {"error": 1},
            "wait": {"timeout": 1, "exited": 1, "cancelled": 1},
        }

    run(main)


def test_name_of_a_method_is_that_of_its_class() -> None:
    async def main() -> None:
        await (await Clerk.start()).add(1)
        ((name, *_),) = core.current_scheduler().call_counts()
        assert name.endswith("test_call_counts:Clerk.add")

    run(main)


def test_call_between_nodes_is_counted_by_the_caller_alone(connected: SchedulerNetwork) -> None:
    a, server = connected["a"], start_echo(connected["b"])
    client = Recorder(a)
    calls = [client.run(a.call, server, request, None) for request in ("hello", "hold")]
    connected.run()
    connected.cut("a", "b")
    assert [type(outcome(each)) for each in calls] == [str, NoConnectionError]
    connected.may_dial.clear()
    assert isinstance(client.run(a.call, server, "again", None), NoConnectionError)
    ((name, outcomes, _, _),) = connected["a"].call_counts()
    assert name == "handle_call"
    assert dict(zip(core.CALL_OUTCOMES, outcomes, strict=True)) == {
        "ok": 1,
        "noconnection": 2,
        **dict.fromkeys(("error", "timeout", "exited", "noproc", "cancelled"), 0),
    }
    assert connected["b"].call_counts() == []


def test_first_call_of_a_turn_is_timed_in_buckets_that_double(connected: SchedulerNetwork) -> None:
    client, server = Recorder(connected["a"]), start_echo(connected["b"])
    connected.sleep(0.5)
    calls = client.run(lambda: [connected["a"].call(server, number, None) for number in range(5)])
    connected.loop.call_later(0.001, connected.loop.stop)
    connected.loop.run_forever()
    connected.run()
    assert [outcome(each) for each in calls] == [*range(5)]
    ((_, outcomes, durations, total_ns),) = connected["a"].call_counts()
    assert (outcomes[0], sum(durations), total_ns) == (5, 1, 1_000_000)
    assert core.CALL_DURATIONS_S[durations.index(1)] == 0.0016
    assert core.CALL_DURATIONS_S[:3] == (0.00005, 0.0001, 0.0002)


def test_methods_beyond_the_limit_share_one_name() -> None:
    numbers = count()

    def make() -> Any:
        def method(self: Any) -> int:
            return 7

        method.__qualname__ = f"Many{next(numbers)}.method"
        return type("Many", (GenServer,), {"method": call(method)})

    servers = [make() for _ in range(constants.CALL_METHODS_MAX + 2)]

    async def main() -> None:
        for cls in servers[-2:]:
            assert await (await cls.start()).method() == 7
        assert counts() == {"other": {"ok": 2}}

    run(main)


def test_longest_queues_are_found_in_order(network: SchedulerNetwork) -> None:
    node = network["a"]
    waiting = [Recorder(node) for _ in range(5)]
    for messages, recorder in zip((3, 0, 7, 3, 1), waiting, strict=True):
        for number in range(messages):
            node.deliver(recorder.pid, number)
    assert node.sum_queues(0, 100) == (14, 7, 0)
    assert node.sum_queues(0, 4) == (10, 7, 4)  # slot 0 stays free
    assert node.longest_queues(3) == [(7, waiting[2].pid), (3, waiting[0].pid), (3, waiting[3].pid)]
    assert [messages for messages, _ in node.longest_queues(9)] == [7, 3, 3, 1, 0]
    assert node.longest_queues(0) == []
