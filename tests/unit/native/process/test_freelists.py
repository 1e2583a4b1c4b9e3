"""Calls and casts that are used again keep nothing of their last use."""

import gc
import weakref

import zmqcluster as zc
from tests.support.native.scheduler_network import SchedulerNetwork
from tests.support.running import run
from zmqcluster import _core as core
from zmqcluster.testing.virtual_loop import VirtualLoop


class Value:
    pass


class Diary(zc.GenServer):
    def init(self) -> None:
        self.entries: list[object] = []

    def handle_cast(self, request: object) -> None:
        self.entries.append(request)

    @zc.cast
    def note(self, *arguments: object, **keywords: object) -> None:
        self.entries.append((arguments, keywords))

    @zc.call
    def take(self) -> list[object]:
        entries, self.entries = self.entries, []
        return entries


def test_call_is_freed_then_so_are_its_server_and_its_reply(network: SchedulerNetwork) -> None:
    server, reply = Value(), Value()
    found = [weakref.ref(server), weakref.ref(reply)]
    network["a"].promise(server).reply(reply)
    del server, reply
    assert [each() for each in found] == [None, None]
    assert not network["a"].promise().done()


def test_call_left_queued_by_a_closed_node_is_reused_with_its_callbacks(network: SchedulerNetwork) -> None:
    loop = VirtualLoop()
    scheduler = core.Scheduler(loop, virtual=True)
    left = scheduler.promise()
    left.add_done_callback(print)
    left.reply(1)
    left.remove_done_callback(print)
    scheduler.close()
    loop.close()
    del left, scheduler, loop
    gc.collect()

    calls, done = [network["a"].promise() for _ in range(2_000)], []
    for call in calls:
        call.add_done_callback(done.append)
        call.reply(1)
    network.turn()
    assert done == calls

def test_casts_of_all_forms_by_turns_then_each_has_only_its_own_method_and_keywords() -> None:
    async def main() -> None:
        diary, numbers = await Diary.start(), range(3_000)  # more than are kept
        for cast, entry in [
            (lambda number: diary.note(value=number), lambda number: ((), {"value": number})),
            (lambda number: zc.cast(diary.pid, number), lambda number: number),
            (lambda number: diary.note(number), lambda number: ((number,), {})),
        ] * 2:
            for number in numbers:
                cast(number)
            assert await diary.take() == [entry(number) for number in numbers]

    run(main)


def test_cast_is_handled_then_its_arguments_are_freed() -> None:
    async def main() -> None:
        diary, values = await Diary.start(), [Value(), Value(), Value()]
        found = [weakref.ref(value) for value in values]
        zc.cast(diary.pid, values.pop())
        diary.note(values.pop(), value=values.pop())
        (await diary.take()).clear()
        assert [each() for each in found] == [None] * 3

    run(main)


def test_process_keeps_a_cast_then_later_casts_do_not_change_it() -> None:
    async def main() -> None:
        zc.cast(zc.self(), "first")
        first = await zc.receive()
        zc.cast(zc.self(), "second")
        second = await zc.receive()
        assert (first.request, second.request) == ("first", "second")

    run(main)
