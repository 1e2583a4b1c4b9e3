"""DynamicSupervisor and PartitionSupervisor compared with those of Elixir, one test per rule."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.running import arriving, end_of, now_ms
from zmqcluster.core import Continue, Ignore, Stop, call
from zmqcluster.errors import AlreadyStarted, ConfigError, MaxChildren, NoProcessError, StartFailed
from zmqcluster.exits import BadReturn, Crashed, Kill, Killed, Normal, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.dynamic_supervisor import DynamicSupervisor
from zmqcluster.otp.gen_server import GenServer, stop
from zmqcluster.otp.partition_supervisor import PartitionSupervisor
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit, is_alive, register, self, send, trap_exits

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


class Worker(GenServer):
    """Calls the first function among its arguments in init."""

    def init(self, *arguments: Any) -> Any:
        self.arguments = arguments
        for argument in arguments:
            if callable(argument):
                return argument()
        return None

    @call
    def get_arguments(self) -> tuple[Any, ...]:
        return self.arguments


class Stubborn(GenServer):
    """Its terminate takes ``last_s``."""

    def init(self, last_s: float) -> None:
        self.last_s = last_s
        trap_exits()

    async def terminate(self, reason: Any) -> None:
        await asyncio.sleep(self.last_s)


def spec(init: Callable[[], Any] | None = None, **fields: Any) -> ChildSpec:
    return ChildSpec("worker", Worker, () if init is None else (init,), **fields)


def failing(times: range) -> Callable[[], None]:
    """An init that raises in the calls with these numbers."""
    count = iter(range(1_000_000))

    def init() -> None:
        if next(count) in times:
            raise ValueError("not now")

    return init


async def started(supervisor: DynamicSupervisor, child: Any) -> Pid:
    pid = await supervisor.start_child(child)
    assert pid is not None
    return pid


async def test_ids_are_undefined_and_a_second_terminate_child_raises() -> None:
    supervisor = await DynamicSupervisor.start_link()
    pids = [await started(supervisor, Worker) for _ in range(3)]
    rows = await supervisor.which_children()
    assert sorted(row.pid for row in rows if row.pid) == pids
    assert {(row.id, row.state, row.kind) for row in rows} == {("undefined", "running", "worker")}
    await supervisor.terminate_child(pids[1])
    assert [is_alive(pid) for pid in pids] == [True, False, True]
    with pytest.raises(NoProcessError):
        await supervisor.terminate_child(pids[1])
    assert await supervisor.count_children() == {"specs": 2, "active": 2, "supervisors": 0, "workers": 2}


async def test_restarting_child_counts_for_max_children() -> None:
    supervisor = await DynamicSupervisor.start_link(max_children=1, max_restarts=1000)
    first = await started(supervisor, spec(failing(range(1, 50))))
    exit(first, Kill())
    counted: set[tuple[int, int]] = set()
    while not counted or (await supervisor.count_children())["active"] == 0:
        with pytest.raises(MaxChildren) as full:
            await supervisor.start_child(Worker)
        assert full.value.limit == 1
        counts = await supervisor.count_children()
        counted.add((counts["specs"], counts["active"]))
    assert counted == {(1, 0), (1, 1)}
    with pytest.raises(MaxChildren):  # the restarted child counts
        await supervisor.start_child(Worker)


async def test_restarting_child_can_be_terminated() -> None:
    supervisor = await DynamicSupervisor.start_link(max_restarts=10**6)
    first = await started(supervisor, spec(failing(range(1, 10**6))))
    exit(first, Kill())
    await asyncio.sleep(0)
    assert [row.state for row in await supervisor.which_children()] == ["restarting"]
    await supervisor.terminate_child(first)
    assert await supervisor.which_children() == []


async def test_start_child_returns_or_raises_each_outcome_of_init() -> None:
    supervisor = await DynamicSupervisor.start_link()

    async def reason(init: Callable[[], Any]) -> Any:
        with pytest.raises(StartFailed) as failure:
            await supervisor.start_child(spec(init))
        return failure.value.reason

    async def later() -> None:
        await asyncio.sleep(0.01)

    def crash() -> None:
        raise ValueError("no")

    assert await supervisor.start_child(spec(lambda: None))
    assert await supervisor.start_child(spec(later))
    assert await supervisor.start_child(spec(lambda: Ignore())) is None
    assert await reason(lambda: Stop("refused")) == "refused"
    assert await reason(lambda: "garbage") == BadReturn("init", "str")
    crashed = await reason(crash)
    assert isinstance(crashed, Crashed) and (crashed.kind, crashed.text) == ("ValueError", "no")
    assert await reason(lambda: exit("left")) == "left"
    named = await started(supervisor, spec(name="taken"))
    with pytest.raises(AlreadyStarted) as taken:
        await supervisor.start_child(spec(name="taken"))
    (again,) = await supervisor.start_children([spec(name="taken")])
    assert str(taken.value) == str(again) == f"'taken' is already started as {named}."
    assert (await supervisor.count_children())["specs"] == 3
    assert await arriving() == []


async def test_restarts_of_all_children_share_one_limit() -> None:
    trap_exits()
    supervisor = await DynamicSupervisor.start_link()
    pids = [await started(supervisor, Worker) for _ in range(6)]
    for pid in pids[:3]:
        exit(pid, Kill())
    await asyncio.sleep(0.01)
    assert is_alive(supervisor.pid)
    assert (await supervisor.count_children())["active"] == 6
    exit(pids[3], Kill())
    assert await end_of(supervisor.pid) == Shutdown("reached_max_restart_intensity")
    assert not any(map(is_alive, pids))


async def test_restarts_before_max_seconds_do_not_count() -> None:
    supervisor = await DynamicSupervisor.start_link(max_restarts=1, max_seconds=1.0)
    for _ in range(5):
        rows = await supervisor.which_children()
        pid = rows[0].pid if rows else await started(supervisor, Worker)
        assert pid is not None
        exit(pid, Kill())
        await asyncio.sleep(1.1)
    assert (await supervisor.count_children())["active"] == 1


async def test_invalid_child_spec_fails_in_the_caller() -> None:
    missing = DynamicSupervisor.at("no such supervisor")  # the check comes before the request
    for child in (7, "worker", int, (), (int, 1)):
        with pytest.raises(ConfigError):
            await missing.start_child(child)  # type: ignore[arg-type]
    with pytest.raises(ConfigError):
        await missing.start_children([Worker, 7])  # type: ignore[list-item]
    with pytest.raises(NoProcessError):
        await missing.start_child(Worker)


async def test_restart_of_a_child_by_its_restart_type() -> None:
    supervisor = await DynamicSupervisor.start_link(max_restarts=100)
    for restart, reason, is_restarted in (
        ("permanent", Normal(), True),
        ("permanent", Kill(), True),
        ("transient", Shutdown(), False),
        ("transient", Kill(), True),
        ("temporary", Kill(), False),
    ):
        pid = await started(supervisor, spec(restart=restart))
        if isinstance(reason, Kill):
            exit(pid, reason)
        else:
            await stop(pid, reason)
        await asyncio.sleep(0.01)
        rows = await supervisor.which_children()
        assert [row.state for row in rows] == (["running"] if is_restarted else [])
        for row in rows:
            assert row.pid is not None and row.pid != pid
            await supervisor.terminate_child(row.pid)


async def test_extra_arguments_come_first_also_in_a_restart() -> None:
    supervisor = await DynamicSupervisor.start_link(extra_arguments=("extra", 1))
    pid = await started(supervisor, (Worker, "own"))
    assert await Worker.at(pid).get_arguments() == ("extra", 1, "own")
    exit(pid, Kill())
    await asyncio.sleep(0.01)
    (row,) = await supervisor.which_children()
    assert row.pid is not None and row.pid != pid
    assert await Worker.at(row.pid).get_arguments() == ("extra", 1, "own")


async def test_children_stop_at_the_same_time_each_within_its_shutdown_s() -> None:
    trap_exits()
    supervisor = await DynamicSupervisor.start_link()
    times = [(0.03, 5.0), (0.05, 5.0), (10.0, 0.04), (10.0, 0.02), (0.06, None), (9.0, 0)]
    for last_s, shutdown_s in times:
        await supervisor.start_child(ChildSpec("stubborn", Stubborn, (last_s,), shutdown_s=shutdown_s))
    pids = [row.pid for row in await supervisor.which_children() if row.pid]
    began_ms = now_ms()
    exit(supervisor.pid, Shutdown())
    assert await end_of(supervisor.pid) == Shutdown()
    assert now_ms() - began_ms == pytest.approx(60, abs=3)
    assert len(pids) == 6 and not any(map(is_alive, pids))


async def test_slow_init_does_not_delay_other_requests() -> None:
    supervisor = await DynamicSupervisor.start_link()
    waiting = asyncio.ensure_future(supervisor.start_child(spec(lambda: asyncio.sleep(1.0))))
    await asyncio.sleep(0.01)
    assert await supervisor.start_child(Worker)
    assert now_ms() < 20
    assert (await supervisor.count_children())["specs"] == 2
    slow = await waiting
    assert slow is not None and is_alive(slow)
    assert now_ms() == pytest.approx(1000, abs=2)


async def test_child_that_is_killed_during_init_fails_the_start() -> None:
    supervisor = await DynamicSupervisor.start_link()

    async def hang() -> None:
        register("hanging")
        await asyncio.sleep(1000)

    waiting = asyncio.ensure_future(supervisor.start_child(spec(hang)))
    await asyncio.sleep(0.01)
    (row,) = await supervisor.which_children()
    assert row.pid is not None
    exit(row.pid, Kill())
    with pytest.raises(StartFailed) as failure:
        await waiting
    assert failure.value.reason == Killed()
    assert await supervisor.which_children() == []


async def test_crash_in_handle_continue_after_init_restarts_the_child() -> None:
    runs: list[int] = []

    class Fragile(GenServer):
        def init(self) -> Continue:
            return Continue(None)

        def handle_continue(self, value: Any) -> None:
            runs.append(len(runs))
            if len(runs) < 3:
                raise ValueError("again")

    supervisor = await DynamicSupervisor.start_link()
    assert await supervisor.start_child(Fragile) is not None
    await asyncio.sleep(0.01)
    assert runs == [0, 1, 2]
    assert (await supervisor.count_children())["active"] == 1


async def test_start_children_starts_many_in_order() -> None:
    supervisor = await DynamicSupervisor.start_link(max_children=202)
    children = [(Worker, number) for number in range(200)]
    results = await supervisor.start_children([*children, spec(lambda: Stop("no")), spec(lambda: Ignore())])
    *pids, failed, ignored = results
    assert [(await Worker.at(pid).get_arguments())[0] for pid in pids if isinstance(pid, Pid)] == list(range(200))
    assert isinstance(failed, StartFailed) and failed.reason == "no"
    assert ignored is None
    last = await supervisor.start_children([Worker, Worker, Worker])
    assert [type(result) for result in last] == [Pid, Pid, MaxChildren]
    assert await supervisor.start_children([]) == []


async def test_partition_supervisor_routes_keys() -> None:
    parts = PartitionSupervisor("parts", (Worker, "a"), partitions=4, with_arguments=lambda own, at: (*own, at))
    await Supervisor.start_link([parts])
    assert [row.id for row in await parts.which_children()] == ["0", "1", "2", "3"]
    assert parts.partitions() == 4
    for key in (0, 5, 7, 1022):
        assert await Worker.at(parts.via(key)).get_arguments() == ("a", key % 4)
    pids = {parts.via(f"key {number}").whereis() for number in range(100)}
    assert len(pids) == 4
    assert parts.via("DON-7").whereis() == parts.via("DON-7").whereis()


async def test_restarted_partition_is_found_by_its_keys() -> None:
    parts = await PartitionSupervisor("parts", Worker, partitions=2).start_link()
    before = parts.via(1).whereis()
    assert before is not None
    exit(before, Kill())
    await asyncio.sleep(0.01)
    after = parts.via(1).whereis()
    assert after is not None and after != before


async def test_resize_routes_to_the_first_partitions_only() -> None:
    parts = PartitionSupervisor("parts", Worker, partitions=4, with_arguments=lambda _, at: (at,))
    await parts.start_link()
    assert await parts.resize(3) == 4
    assert {(await Worker.at(parts.via(key)).get_arguments())[0] for key in range(12)} == {0, 1, 2}
    assert (await parts.count_children())["active"] == 3
    assert await parts.resize(4) == 3
    assert await Worker.at(parts.via(3)).get_arguments() == (3,)
    for wrong in (0, 5, True, "2"):
        with pytest.raises(ConfigError):
            await parts.resize(wrong)  # type: ignore[arg-type]


async def test_partitions_of_dynamic_supervisors() -> None:
    workers = await PartitionSupervisor("workers", DynamicSupervisor, partitions=3).start_link()
    for number in range(9):
        await DynamicSupervisor.at(workers.via(number)).start_child((Worker, number))
    rows = await workers.which_children()
    assert {row.kind for row in rows} == {"supervisor"}
    counts = [await DynamicSupervisor.at(workers.via(number)).count_children() for number in range(3)]
    assert [each["active"] for each in counts] == [3, 3, 3]
    with pytest.raises(AlreadyStarted):
        await PartitionSupervisor("workers", DynamicSupervisor).start_link()


async def test_unknown_message_is_dropped() -> None:
    supervisor = await DynamicSupervisor.start_link()
    send(supervisor.pid, ("what", self()))
    assert await supervisor.which_children() == []
