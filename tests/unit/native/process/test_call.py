"""Calls as futures."""

from typing import Any

from tests.support.native.scheduler_network import SchedulerNetwork, outcome, start_echo
from zmqcluster.errors import UnsendableReply


def test_reply_that_cannot_be_copied_then_only_its_caller_gets_an_error(network: SchedulerNetwork) -> None:
    node = network["a"]
    node.copy_messages = True
    server = start_echo(node)
    bad, good = node.call(server, "object", None), node.call(server, "good", None)
    network.turn()
    assert isinstance(outcome(bad), UnsendableReply)
    assert outcome(good) == "good"


def test_call_awaited_by_several_then_all_get_the_reply(network: SchedulerNetwork) -> None:
    node, seen = network["a"], []
    promise = node.promise()

    async def waits(number: int) -> None:
        seen.append((number, await promise))

    async def plain() -> None:
        seen.append(("task", await promise))

    for number in range(3):
        node.spawn(waits(number))
    task = network.loop.create_task(plain())
    promise.add_done_callback(lambda call: seen.append("callback"))
    network.turn()
    promise.reply("value")
    network.turn()
    assert task.done()
    assert sorted(map(str, seen)) == sorted(
        map(str, [(0, "value"), (1, "value"), (2, "value"), ("task", "value"), "callback"])
    )


def test_remove_done_callback_then_the_others_are_called(network: SchedulerNetwork) -> None:
    seen: list[str] = []

    def first(_: Any) -> None:
        seen.append("first")

    def second(_: Any) -> None:
        seen.append("second")

    promise = network["a"].promise()
    promise.add_done_callback(first)
    promise.add_done_callback(second)
    assert promise.remove_done_callback(first) == 1
    promise.reply(1)
    network.turn()
    assert seen == ["second"]
