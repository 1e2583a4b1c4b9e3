"""A graceful stop or a move lets the running steps of jobs finish, saves them, and begins no new one."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.cluster.supervisor import departures
from zmqcluster.durable.jobs import pool
from zmqcluster.testing import Simulation

KEYS = [f"k{number}" for number in range(8)]
BEGUN: list[tuple[str, str, str]] = []  # the step, the key and the node
LAYOUTS = pytest.mark.parametrize("shards", [None, 8])


class Sender(zc.GenServer, durable="drained_senders"):
    count: int = 0

    def init(self) -> None:
        zc.trap_exits(zc.own_key() in KEYS[::2])

    @zc.call
    def add(self) -> None:
        self.count += 1

    @zc.call
    def where(self) -> str:
        return zc.node().name[0]

    @zc.call
    def defer(self) -> Any:
        self._caller = zc.caller()
        self.answer.start()
        return zc.NoReply()

    @zc.call
    def release(self) -> None:
        self._caller.reply("released")

    @zc.job
    async def answer(sender: Sender) -> None:
        await zc.step("release", sender.release)

    @zc.job
    async def send(sender: Sender, duration_s: float, other: str = "") -> None:
        await zc.step("first", work, "first", sender, duration_s, other)
        await zc.step("second", work, "second", sender, 0, "")

    @zc.job
    async def rest(sender: Sender, other_id: str = "") -> None:
        await (zc.step("wait", sender.rest.result, other_id) if other_id else zc.sleep("rest", 50))


async def work(step: str, sender: Sender, duration_s: float, other: str) -> None:
    BEGUN.append((step, zc.own_key(), zc.node().name[0]))
    await asyncio.sleep(duration_s)
    await sender.add()
    if other:
        await senders[other].add()


senders = zc.Workers(Sender)


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    BEGUN.clear()
    with Simulation(1, 3) as simulation:
        yield simulation


def start(simulation: Simulation, names: str, shards: int | None, **options: Any) -> None:
    async def program() -> None:
        await zc.Supervisor.start_link([workers])
        await zc.forever()

    supervisor = zc.ClusterSupervisor("drained_senders", **options)
    workers = zc.Workers(Sender, shards=shards, supervisor=supervisor, shutdown_s=10)
    for name in names:
        simulation.start(name, program)
    simulation.run_ms(3_000)


def send_all(simulation: Simulation, duration_s: float) -> dict[str, str]:
    async def send() -> dict[str, str]:
        return {key: await senders[key].send.start(duration_s, KEYS[KEYS.index(key) - 1]) for key in KEYS}

    ids = simulation.run_on("a", send)
    simulation.run_ms(100)
    return ids


def homes(simulation: Simulation, name: str = "a") -> dict[str, str]:
    return {key: simulation.run_on(name, senders[key].where.__call__, 1_000) for key in KEYS}


def stop(simulation: Simulation, names: str) -> float:
    began_s = simulation.loop.time()
    for name in names:
        simulation.stop(name, wait=False)
    simulation.eventually(lambda: not {*names} & {*simulation.running}, 60_000)
    return simulation.loop.time() - began_s


def counts() -> dict[str, int]:
    return Counter(step for step, _, _ in BEGUN)


def check_each_step_runs_once(simulation: Simulation, keys: list[str] = KEYS) -> None:
    simulation.eventually(lambda: counts()["second"] >= len(keys), 30_000)
    assert sorted(each[:2] for each in BEGUN) == [(step, key) for step in ("first", "second") for key in keys]


@LAYOUTS
@pytest.mark.parametrize("names", ["a", "abc"])
def test_the_last_nodes_save_running_steps_and_begin_no_other(simulation, shards, names):
    start(simulation, names, shards)
    send_all(simulation, 8)
    assert 7 < stop(simulation, names) < 10
    assert counts() == {"first": 8}
    start(simulation, "a", shards)
    check_each_step_runs_once(simulation)


@LAYOUTS
def test_a_rolling_restart_repeats_no_step_and_serves_callers(simulation, shards):
    start(simulation, "ab", shards)
    send_all(simulation, 8)
    simulation.stop("b", wait=False)
    simulation.run_ms(4_000)
    assert "b" in homes(simulation).values()
    check_each_step_runs_once(simulation)
    assert {node for step, _, node in BEGUN if step == "second"} == {"a"}


@LAYOUTS
def test_a_step_that_outlasts_shutdown_s_is_no_loss(simulation, shards, caplog):
    start(simulation, "a", shards)
    send_all(simulation, 1e6)
    assert 10 <= stop(simulation, "a") < 11
    assert "has not finished within shutdown_s" in caplog.text
    start(simulation, "a", shards)
    simulation.eventually(lambda: counts() == {"first": 16}, 10_000)
    assert simulation.at("a", lambda: pool.node_jobs().events) == {("drained_senders", "resumed"): 8}


def test_the_drain_leaves_a_part_of_the_nodes_time_for_the_last_commits(simulation, monkeypatch):
    monkeypatch.setattr("zmqcluster.testing.simulation.SHUTDOWN_S", 5.0)
    start(simulation, "a", None)
    send_all(simulation, 1e6)
    assert 4 <= stop(simulation, "a") < 4.5


def test_queued_jobs_and_new_ones_are_left_to_the_next_node(simulation, monkeypatch):
    monkeypatch.setattr(pool, "RUNNING_MAX", 3)
    start(simulation, "a", None)
    send_all(simulation, 2)
    simulation.stop("a", wait=False)
    simulation.run_ms(100)
    simulation.run_on("a", lambda: senders["late"].send.start(0))
    assert stop(simulation, "a") < 3
    assert counts() == {"first": 3}
    start(simulation, "a", None)
    check_each_step_runs_once(simulation, [*KEYS, "late"])


@LAYOUTS
def test_jobs_that_only_wait_delay_no_move_and_no_stop(simulation, shards):
    async def rest() -> None:
        for key in KEYS:
            await senders[key].rest.start(await senders[key].rest.start())

    start(simulation, "a", shards, redistribute=True)
    simulation.run_on("a", rest)
    start(simulation, "b", shards, redistribute=True)
    simulation.eventually(lambda: "b" in homes(simulation).values(), 5_000, step_ms=1_000)
    assert stop(simulation, "ab") < 1


@pytest.mark.parametrize("key", KEYS[:2], ids=["traps exits", "does not"])
def test_a_server_without_workers_finishes_its_step(simulation, key):
    async def program() -> None:
        sender = await Sender.start_link(name=key)
        if not BEGUN:
            await sender.send.start(3)
        await zc.forever()

    simulation.start("a", program)
    simulation.eventually(lambda: BEGUN, 5_000)
    stop(simulation, "a")
    assert counts() == {"first": 1}
    simulation.restart("a")
    check_each_step_runs_once(simulation, [key])


def test_workers_that_stop_without_their_node_finish_their_steps(simulation):
    async def program() -> None:
        supervisor = await zc.Supervisor.start_link([senders])
        await senders["k1"].send.start(3)
        await asyncio.sleep(1)
        await zc.stop(supervisor.pid)
        assert counts() == {"first": 1}
        await zc.Supervisor.start_link([senders])
        await zc.forever()

    simulation.start("a", program)
    check_each_step_runs_once(simulation, ["k1"])


@LAYOUTS
def test_a_move_waits_for_steps_but_not_for_callers_of_result(simulation, shards):
    async def wait(key: str, job_id: str) -> None:
        results.append(await senders[key].send.result(job_id))

    results: list[None] = []
    start(simulation, "a", shards, redistribute=True)
    for each in [*send_all(simulation, 20).items()] * 2:
        simulation.spawn("a", wait, *each)
    start(simulation, "b", shards, redistribute=True)
    simulation.run_ms(12_000)
    assert {*homes(simulation, "b").values()} == {"a"}
    simulation.eventually(lambda: len(results) == 16, 7_000)
    check_each_step_runs_once(simulation)
    assert {key: node for step, key, node in BEGUN if step == "second"} == homes(simulation)
    assert "b" in homes(simulation).values()


@LAYOUTS
def test_a_change_of_the_layout_repeats_no_step(simulation, shards):
    start(simulation, "b", shards)
    start(simulation, "a", 4)
    send_all(simulation, 0)
    keys = [key for key, home in homes(simulation).items() if home == "a"]
    simulation.run_ms(1_000)
    BEGUN.clear()
    for key in keys:
        simulation.run_on("a", lambda key=key: senders[key].send.start(25))
    stop(simulation, "b")
    check_each_step_runs_once(simulation, keys)
    assert simulation.at("a", lambda: pool.node_jobs().events["drained_senders", "resumed"]) == len(keys) > 0


@LAYOUTS
def test_a_move_waits_for_a_long_step_while_other_jobs_go_on(simulation, shards, monkeypatch):
    monkeypatch.setattr(departures, "FINISH_S", 10.0)
    monkeypatch.setattr(departures, "HANDLER_S", 10.0)
    start(simulation, "a", shards, redistribute=True)
    send_all(simulation, 50)
    start(simulation, "b", shards, redistribute=True)
    simulation.run_ms(5_000)
    assert {simulation.run_on("a", senders[key].defer.__call__, 1_000) for key in KEYS} == {"released"}
    send_all(simulation, 0)
    simulation.eventually(lambda: counts() == {"first": 16, "second": 8}, 5_000)
    simulation.eventually(lambda: counts()["second"] == 16, 50_000)
    assert counts()["first"] == 16
    assert "b" in homes(simulation).values()
    assert not simulation.at("b", lambda: pool.node_jobs().events["drained_senders", "lost"])


@LAYOUTS
def test_a_node_without_quorum_does_not_drain(simulation, shards):
    start(simulation, "abc", shards, distribution=zc.UniformQuorum(3))
    send_all(simulation, 1e6)
    name = homes(simulation)["k0"]
    simulation.cut({name}, {*"abc"} - {name})
    simulation.eventually(lambda: not simulation.node(name).nodes(), 30_000)
    simulation.eventually(lambda: not simulation.at(name, lambda: pool.node_jobs().running.total()), 2_000)


@LAYOUTS
def test_a_duplicate_does_not_drain(simulation, shards):
    def running_count() -> int:
        return sum(simulation.at(name, lambda: pool.node_jobs().running.total()) for name in "ab")

    start(simulation, "ab", shards)
    send_all(simulation, 1e6)
    simulation.cut({"a"}, {"b"})
    simulation.eventually(lambda: running_count() > 8, 30_000)
    simulation.heal()
    simulation.eventually(lambda: simulation.node("a").nodes(), 30_000)
    simulation.eventually(lambda: running_count() <= 8, 5_000)


def test_a_job_continues_if_cleanup_code_awaits_its_result(simulation: Simulation) -> None:
    async def main() -> None:
        await zc.Supervisor.start_link([senders])
        job_id, _ = [await senders[key].send.start(2) for key in ("awaited", "other")]
        try:
            await zc.forever()
        finally:
            await senders["awaited"].send.result(job_id)
            await senders["new"].send.result(await senders["new"].send.start(0))

    simulation.start("a", main)
    simulation.run_ms(1_500)
    simulation.stop("a")
    assert Counter(key for _, key, _ in BEGUN) == {"awaited": 2, "new": 2, "other": 1}
