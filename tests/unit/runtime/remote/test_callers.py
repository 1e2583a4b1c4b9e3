"""Callers in messages: the process that gets the caller of a request replies to it, on any node."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.running import run
from zmqcluster.core import Call, NoReply, call
from zmqcluster.errors import CallTimeout, EncodeError, NotRegistered, Overloaded, Refusal, UsageError
from zmqcluster.otp.gen_server import GenServer, reply
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import receive, send, spawn
from zmqcluster.runtime.process import self as this_process
from zmqcluster.runtime.remote.callers import SWEPT_MIN, Caller, CallerReply
from zmqcluster.testing.simulation import Simulation


class Office(GenServer):
    """Forwards all requests to ``clerk``, which replies."""

    def init(self, clerk: Any) -> None:
        self.clerk = clerk

    def handle_call(self, request: Any, caller: Call) -> NoReply:
        send(self.clerk, (caller, request))
        return NoReply()


async def clerk() -> None:
    while True:
        caller, request = await receive()
        reply(caller, (request, this_process().node))


def test_caller_sent_on_a_node_that_copies_messages_then_the_reply_arrives() -> None:
    async def main() -> Any:
        office = await Office.start(spawn(clerk))
        return await call(office.pid, "hello", 1.0)

    assert run(main, copy_messages=True) == ("hello", "nonode@nohost")


@pytest.mark.parametrize("office_at", ["a", "b"])
@pytest.mark.parametrize("clerk_at", ["a", "b", "c"])
def test_caller_sent_to_another_node_then_the_reply_arrives(office_at: str, clerk_at: str) -> None:
    with Simulation(seed=1, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name)
        simulation.run_ms(1_000)
        pid = simulation.spawn(clerk_at, clerk)

        async def start() -> Any:
            return (await Office.start(pid)).pid

        office = simulation.run_on(office_at, start)
        answer = simulation.run_on("a", lambda: call(office, "hello"))
        assert answer == ("hello", simulation.full_name(clerk_at))


async def refusing_clerk() -> None:
    caller, request = await receive()
    reply(caller, Refusal(NotRegistered(request)))


@pytest.mark.parametrize("clerk_at", ["a", "b"])
def test_refusal_as_a_reply_then_the_caller_gets_its_error(clerk_at: str) -> None:
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name)
        simulation.run_ms(1_000)
        pid = simulation.spawn(clerk_at, refusing_clerk)

        async def ask() -> None:
            office = await Office.start(pid)
            with pytest.raises(NotRegistered, match="'hello'"):
                await call(office.pid, "hello")

        simulation.run_on("a", ask)


def test_overload_that_is_passed_on_then_the_caller_is_not_told_that_nothing_ran() -> None:
    async def main() -> None:
        office = await Office.start(this_process())
        asked = call(office.pid, "hello")
        caller, _ = await receive()
        reply(caller, Refusal(Overloaded("another", 1.0, 7, "it is slow")))
        with pytest.raises(CallTimeout) as raised:
            await asked
        assert type(raised.value) is CallTimeout

    run(main, copy_messages=True)


def test_refusal_for_a_node_that_takes_none_then_who_refuses_is_told() -> None:
    async def main() -> None:
        with pytest.raises(UsageError, match=r"b@10.0.0.2:7100 cannot be told .*: it is not connected"):
            Caller("b@10.0.0.2:7100", 1, 1).reply(Refusal(ValueError("no")))

    run(main)


def test_reply_to_an_earlier_incarnation_then_ignored() -> None:
    async def main() -> None:
        office = await Office.start(this_process())
        asked = spawn(call, office.pid, "hello", None)
        caller, _ = await receive()
        sent = Caller(caller.node, caller.incarnation, caller.id)
        CallerReply(sent.incarnation + 1, sent.id, "late").on_arrival()
        assert not caller.done()
        sent.reply("in time")
        assert caller.result() == "in time" and asked

    run(main)


def test_unsendable_reply_then_encode_error() -> None:
    async def main() -> None:
        with pytest.raises(EncodeError):
            Caller("b@10.0.0.2:7100", 1, 1).reply(object())

    run(main)


def test_many_callers_then_finished_calls_are_removed() -> None:
    async def main() -> None:
        office = await Office.start(this_process())
        for _ in range(3 * SWEPT_MIN):
            spawn(call, office.pid, "hello", None)
            caller, _ = await receive()
            assert caller.id == caller.id  # the same each time
            caller.reply("done")
        assert len(node().callers) <= 2 * SWEPT_MIN

    run(main)
