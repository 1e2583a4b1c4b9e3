"""``run_node`` returns the result of its main function, and ends all processes."""

import asyncio
import gc
import os
import re
import signal
from contextlib import suppress
from inspect import signature

import pytest

import zmqcluster as zc
from tests.support.running import arriving, run
from zmqcluster.runtime.lifecycle.run_node import fastest_loop, run_in_new_loop
from zmqcluster.runtime.node_options import OPTIONS


def test_node_describes_each_option_and_refuses_others() -> None:
    described = re.findall(r"^ +([a-z_]+): ", zc.Node.__doc__ or "", re.MULTILINE)
    assert described == list(signature(zc.Node).parameters) == list(OPTIONS)
    with pytest.raises(TypeError, match="unexpected keyword argument 'hiden'"):
        zc.Node(hiden=True)  # type: ignore[call-arg]


def test_main_that_raises_or_returns_then_run_does_the_same() -> None:
    async def fails() -> None:
        raise ZeroDivisionError

    async def answers(value: int) -> int:
        return value + 1

    with pytest.raises(ZeroDivisionError):
        run(fails)
    assert run(answers, 41) == 42


def test_end_of_main_then_all_processes_end_in_the_order_of_their_start() -> None:
    ended: list[int] = []

    async def lives(number: int) -> None:
        try:
            await zc.forever()
        finally:
            ended.append(number)

    async def main() -> None:
        for number in range(3):
            zc.spawn(lives, number)
        await arriving()

    run(main)
    assert ended == [0, 1, 2]


def test_shutdown_s_when_it_is_no_time_then_an_error_before_the_start() -> None:
    """Else nobody hears of it before the program is told to end."""

    async def start() -> None:
        pytest.fail("main runs")

    async def beside() -> None:
        async with zc.running(shutdown_s="5"):  # type: ignore[arg-type]
            pytest.fail("the block runs")

    for wrong in ("5", -1.0, float("nan"), True):
        with pytest.raises(zc.ConfigError, match="shutdown_s is a number of seconds from 0, not"):
            zc.run(start, shutdown_s=wrong)  # type: ignore[call-overload]
    with pytest.raises(zc.ConfigError, match="not '5'"):
        asyncio.run(beside())
    with pytest.raises(zc.ConfigError, match="not '5'"):
        zc.Background(shutdown_s="5").run(abs, 1)  # type: ignore[arg-type]


def test_main_that_catches_everything_then_it_is_killed_and_never_runs_again() -> None:
    caught: list[BaseException] = []

    async def main() -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        while True:
            try:
                await asyncio.sleep(60)
            except BaseException as error:
                caught.append(error)

    with pytest.raises(zc.ProgramExited, match=r"main ended with Killed\(\)"):
        run_in_new_loop(main, shutdown_s=0)
    count = len(caught)
    gc.collect()
    assert len(caught) == count


class Disconnects(zc.GenServer):
    """Its database does not answer."""

    def init(self) -> None:
        zc.trap_exits()

    async def terminate(self, reason: object) -> None:
        await asyncio.Event().wait()


def test_server_that_does_not_end_then_the_log_names_it(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        await zc.Supervisor.start_link([zc.ChildSpec("database", Disconnects, shutdown_s=None)])

    run(main)
    first, *_, last = (record.getMessage() for record in caplog.records if "stopping: " in record.getMessage())
    assert first.startswith("stopping: waiting for process Disconnects (Disconnects.terminate:")
    assert first.endswith(", at most 58 s more")
    assert "process Disconnects (Disconnects.terminate:" in last and last.endswith("ended by force")


class SlowToStop(zc.DynamicSupervisor):
    """Has so many children that their ends take seconds."""

    async def terminate(self, reason: object) -> None:
        await asyncio.sleep(5)


def test_supervisor_whose_children_end_slowly_then_the_log_counts_processes(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        await zc.Supervisor.start_link([SlowToStop])

    run(main)
    first, *_ = (record.getMessage() for record in caplog.records if "waiting for" in record.getMessage())
    assert re.match(r"stopping: waiting for \d+ processes, at most", first)


def test_standard_input_is_closed_then_no_socket_of_uvloop_takes_its_place() -> None:
    pytest.importorskip("uvloop")
    saved = os.dup(0)
    try:
        os.close(0)
        fastest_loop()
        assert os.path.samestat(os.fstat(0), os.stat(os.devnull))
    finally:
        os.dup2(saved, 0)
        os.close(saved)


def test_node_that_nobody_stops_then_it_ends_with_its_loop() -> None:
    async def main() -> str:
        await zc.Node("ends@127.0.0.1", topologies=[zc.Local()]).start()
        return zc.node().name

    for _ in range(2):  # the name is free again
        assert asyncio.run(main()) == "ends@127.0.0.1"


class Fragile(zc.GenServer):
    def init(self) -> None:
        zc.send(zc.self(), "crash")

    def handle_info(self, message: object) -> None:
        raise ValueError(message)


async def supervise() -> None:
    await zc.Supervisor.start_link([Fragile])
    await zc.forever()


async def supervise_dynamically() -> None:
    supervisor = await zc.DynamicSupervisor.start_link()
    await supervisor.start_child(Fragile)
    await zc.forever()


async def supervise_in_a_linked_process() -> None:
    zc.spawn_link(supervise)
    await zc.forever()


async def supervise_until_cancelled() -> None:
    with suppress(asyncio.CancelledError):
        await supervise()


async def supervise_beside_tasks() -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.Event().wait())
        await supervise()


@pytest.mark.parametrize(
    "main",
    [
        supervise,
        supervise_dynamically,
        supervise_in_a_linked_process,
        supervise_until_cancelled,
        supervise_beside_tasks,
    ],
)
def test_program_fails_when_its_supervisor_gives_up(main) -> None:
    with pytest.raises(zc.ProgramExited, match="reached_max_restart_intensity"):
        run(main)


def test_main_that_catches_a_graceful_stop_keeps_its_result() -> None:
    async def stop() -> None:
        zc.exit(zc.Shutdown("enough"))

    async def main() -> str:
        zc.spawn_link(stop)
        with suppress(asyncio.CancelledError):
            await zc.forever()
        return "stopped"

    assert run(main) == "stopped"
