"""Under overload, a handler or a loop misses nothing, and nobody waits for ever. See flow_faults.py."""

from collections.abc import Iterable, Sequence

import pytest

from tests.simulation.bus.flow_faults import run_seed, run_seeds
from tests.simulation.planted_bugs import search_from
from zmqcluster.bus.lifecycle.unfinished_tasks import UnfinishedTasks
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.queue_receiver import QueueReceiver
from zmqcluster.runtime.broadcasts.back_pressure import subscriber
from zmqcluster.runtime.broadcasts.back_pressure.subscriber import BackPressure
from zmqcluster.runtime.broadcasts.protocol.queue_table import ConsumerWindow
from zmqcluster.runtime.broadcasts.protocol.wait_cycles import Deadlocks
from zmqcluster.runtime.broadcasts.returns import Returns
from zmqcluster.runtime.broadcasts.stopping import Stopping

pytestmark = pytest.mark.usefixtures("quiet")


def test_overload_then_each_reader_has_what_it_was_promised(seeds: Sequence[int]) -> None:
    run_seeds(seeds)


@pytest.mark.soak
def test_overload_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    run_seeds(soak_seeds)


def test_a_consumer_leaves_just_as_a_publisher_opens_its_bus() -> None:
    run_seed(54, system="tasks")


def keeps_what_it_has_passed_on(returns, scope, queue, messages, leaving, pass_on=Returns._pass_on):
    pass_on(returns, scope, queue, 2 * messages, leaving)


def reverses_its_messages(pressure, on_full=BackPressure.on_full):
    on_full(pressure)
    for message in reversed(pressure._backlog.take_all()):
        pressure._backlog.put(message)


def drops_without_a_gap(pressure, on_full=BackPressure.on_full):
    on_full(pressure)
    pressure._backlog.take()


def never_holds_again(backlog, stop_holding=Backlog.stop_holding):
    stop_holding(backlog)
    backlog.resume_holding = lambda at_once=False: False
    backlog.on_loop = lambda _: None


def says_nothing_when_it_is_full(pressure):
    pressure._backlog.set_alarm(2**60)


@pytest.mark.parametrize(
    ("owner", "name", "bug", "problem", "system", "seed"),
    [
        (Returns, "_pass_on", keeps_what_it_has_passed_on, "repeated", "tasks", 0),
        (BackPressure, "on_full", reverses_its_messages, "out of order", "readers", 0),
        (Backlog, "is_attended", False, "^lost", "readers", 6),
        (QueueReceiver, "_hand_over", lambda _: True, "^lost", "workers", 0),
        (Stopping, "overfull_nodes", lambda _: [], "^lost", "scripts", 0),
        (BackPressure, "on_full", drops_without_a_gap, "silent loss", "readers", 2),
        (Backlog, "stop_holding", never_holds_again, "still losing", "readers", 2),
        (UnfinishedTasks, "_count", lambda _: 0, "unfinished", "tasks", 0),
        (subscriber, "UNREAD_S", 90.0, "long wait|stuck", "readers", 2),
        (Deadlocks, "start", lambda *_: [], "stuck", "cycle", 1),
        (BackPressure, "_let_pass", lambda *_: None, "timed out", "requests", 0),
        (BackPressure, "on_full", says_nothing_when_it_is_full, "memory", "scripts", 0),
        (ConsumerWindow, "count_for", lambda *_: 1_000, "memory", "tasks", 0),
    ],
)
@pytest.mark.always
def test_planted_bug_is_found(owner, name, bug, problem, system, seed, monkeypatch):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=problem):
        for each in search_from(seed):
            run_seed(each, system=system)
