"""Reference cycles through mailboxes, timers and schedulers."""

import gc

import pytest

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork, start_echo
from zmqcluster import _core as core
from zmqcluster.exits import Crashed, Shutdown


def test_garbage_with_timers_then_they_leave_the_timer_wheel(network: SchedulerNetwork) -> None:
    node, recorder = network["a"], Recorder(network["a"])
    for _ in range(200):
        promise = node.promise(None, 0.01)
        promise.add_done_callback(lambda call, promise=promise: promise)
        del promise
    node.send_after(0.02, recorder.pid, "fired")
    gc.collect()
    network.sleep(0.05)
    assert recorder.messages == ["fired"]


@pytest.mark.filterwarnings("ignore:.* call .*was never awaited:RuntimeWarning")
def test_scheduler_without_references_then_it_is_freed_with_its_processes() -> None:
    before = {held for held in gc.get_objects() if issubclass(type(held), core.Scheduler)}  # of other tests

    def forget() -> None:
        network = SchedulerNetwork("a", "b")
        network.connect("a", "b")
        node = network["a"]

        async def waits() -> None:
            core.at_end(core.self(), "test", lambda _: node)
            await core.receive(str, timeout_s=5.0)

        for _ in range(50):
            node.deliver(node.spawn(waits()), [node])
            node.cast(node.spawn(waits()), [node])
            node.send_after(5.0, "nobody", node)
            node.call(start_echo(node), "hold", 5.0)
        network.turn()
        network.loop.close()

    forget()
    gc.collect()
    assert {held for held in gc.get_objects() if issubclass(type(held), core.Scheduler)} == before


def test_collector_tracks_only_signals_whose_reason_has_references(network: SchedulerNetwork) -> None:
    watcher, seen = Recorder(network["a"]), []
    for reason in (Shutdown(), Shutdown("enough"), Shutdown(["detail"]), Crashed("ValueError", "", "", ValueError())):
        ended = Recorder(network["a"], trap=False)
        watcher.run(core.link, ended.pid)
        watcher.run(core.monitor, ended.pid)
        network["a"].exit(ended.pid, ended.pid, reason)
        network.turn()
        seen.append([gc.is_tracked(message) for message in watcher.messages[-2:]])
    assert seen == [[False] * 2, [False] * 2, [True] * 2, [True] * 2]
