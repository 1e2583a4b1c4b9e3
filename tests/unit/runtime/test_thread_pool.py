"""The threads for the program's blocking code: their number, what is said when all are busy, and who needs none."""

import asyncio
import contextlib
import logging
import socket
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import zmqcluster as zc
from tests.support.node_process import free_port
from tests.support.runtime.busy_threads import busy_threads
from zmqcluster.core import THREAD_POOL
from zmqcluster.durable.jobs.tries import run_in_thread
from zmqcluster.runtime import thread_pool
from zmqcluster.support.host_lookup import look_up
from zmqcluster.tools.monitoring.metrics import METRICS


@pytest.fixture(params=["asyncio", "uvloop"])
def new_loop(request):
    return pytest.importorskip(request.param).new_event_loop


@pytest.fixture(params=["zc.run", "zc.running"])
def run(request, new_loop):
    """Run a scenario on a node, with a loop of ours or one of the program."""

    async def in_block(scenario, options):
        async with zc.running(**options):
            return await scenario()

    def run(scenario, **options):
        if request.param == "zc.run":
            return zc.run(scenario, loop_factory=new_loop, **options)
        with asyncio.Runner(loop_factory=new_loop) as runner:
            return runner.run(in_block(scenario, options))

    return run


def gauges() -> dict[str, float]:
    ours = [metric for metric in METRICS if metric.name.startswith("zmqcluster_threads_")]
    return {metric.name.rpartition("_")[2]: sample.value for metric in ours for sample in metric.read(zc.node())}


def generate(began: threading.Semaphore, released: threading.Event) -> None:
    began.release()
    released.wait()


@contextlib.asynccontextmanager
async def generating(count: int, running_count: int) -> AsyncIterator[list[asyncio.Future[None]]]:
    began, released = threading.Semaphore(0), threading.Event()
    work = [asyncio.ensure_future(asyncio.to_thread(generate, began, released)) for _ in range(count)]
    try:
        await asyncio.sleep(0)
        assert all(began.acquire(timeout=30) for _ in range(running_count))
        yield work
    finally:
        released.set()
        await asyncio.gather(*work, return_exceptions=True)


class Login(zc.GenServer):
    @zc.call
    async def check(self) -> int:
        return await asyncio.to_thread(len, "password")


@pytest.mark.parametrize("threads_max", [1, 50])
def test_setting_is_the_number_of_functions_that_run_at_once(run, threads_max: int) -> None:
    async def scenario():
        async with generating(threads_max + 3, threads_max) as work:
            assert gauges() == {"max": threads_max, "busy": threads_max, "queued": 3}
            work[-1].cancel()
            await asyncio.wait(work[-1:])
            assert gauges()["queued"] == 2
        assert gauges() == {"max": threads_max, "busy": 0, "queued": 0}

    run(scenario, threads_max=threads_max)


def test_setting_comes_from_the_environment_and_is_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_THREADS_MAX", "11")
    with zc.Background() as background:
        assert background.run(gauges)["max"] == 11
    for wrong in (0, 2.5, True, "8"):
        with pytest.raises(zc.ConfigError, match="threads_max is an int of at least 1"):
            zc.Node(threads_max=wrong)
    monkeypatch.setenv("ZMQCLUSTER_THREADS_MAX", "0")
    with pytest.raises(zc.ConfigError, match=r"\$ZMQCLUSTER_THREADS_MAX is a whole number of at least 1"):
        zc.run(gauges)


@pytest.mark.parametrize("block", [zc.running, zc.client])
def test_loop_of_the_program_keeps_its_executor(new_loop, block) -> None:
    class Own(ThreadPoolExecutor):
        def submit(self, function, /, *arguments):
            submitted.append(function)
            return super().submit(function, *arguments)

    async def main():
        asyncio.get_running_loop().set_default_executor(Own(1))
        async with block():
            await asyncio.get_running_loop().run_in_executor(None, list)
        await asyncio.get_running_loop().run_in_executor(None, dict)

    submitted = []
    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())
    assert submitted == [list, dict]


def test_steps_on_a_loop_of_the_program_have_threads_that_end_with_the_node(new_loop) -> None:
    async def main():
        async with busy_threads(), zc.running():
            assert await run_in_thread(gauges_of(zc.node()), False, None) == (1, 0)
            thread = await run_in_thread(threading.current_thread, False, None)
        thread.join(30)
        assert not thread.is_alive()

    def gauges_of(node):
        pool = node.scheduler.node_local[THREAD_POOL]
        return lambda: (pool.busy_count, pool.waiting_count)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())


def test_timeout_and_log_name_what_fills_the_threads(run, caplog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thread_pool, "WAIT_S_MAX", 0.01)
    problem = "All 2 threads for blocking code are busy, with generate (2). Functions that wait for a thread: "

    async def scenario():
        login = await Login.start()
        async with generating(3, 2):
            with pytest.raises(zc.CallTimeout, match="threads_max") as raised:
                await login.check.within(0.05)()
            assert problem in str(raised.value)
            while problem not in caplog.text:
                await asyncio.sleep(0.01)
        assert await login.check() == 8
        with pytest.raises(zc.CallTimeout, match=r"may still run\.$"):
            await zc.call(zc.spawn(zc.forever), "anybody there?", timeout_s=0.01)

    run(scenario, threads_max=2)
    assert [record.levelno for record in caplog.records if problem in record.message] == [logging.WARNING]


def test_short_wait_is_not_logged(run, caplog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thread_pool, "WAIT_S_MAX", 3600)

    async def scenario():
        async with generating(20, 2):
            assert gauges()["queued"] == 18

    run(scenario, threads_max=2)
    assert "threads for blocking code" not in caplog.text


def test_postgresql_resolves_its_host_without_them(monkeypatch: pytest.MonkeyPatch) -> None:
    postgres = pytest.importorskip("zmqcluster.stores.postgres.store")

    def unknown(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "no such name")

    async def main():
        store = postgres.PostgresStore(f"postgresql://test@localhost:{free_port()}/shop")
        async with busy_threads():
            with pytest.raises(OSError, match=r"failed to resolve host 'localhost'.*no such name"):
                await store.identity()
        await store.close()

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    asyncio.run(main())


def test_sqlite_lookups_and_the_hosts_file_need_none_of_them(tmp_path) -> None:
    class Donor(zc.GenServer, durable="donors beside busy threads"):
        total: int = 0

        @zc.call
        def give(self) -> int:
            self.total += 1
            return self.total

    async def main():
        donors = zc.Workers(Donor)
        async with busy_threads():
            await zc.Supervisor.start_link([donors])
            assert await donors["aisha"].give() == 1
            assert await look_up("localhost")
            assert await zc.HostsFile(tmp_path / "hosts").find() == ["a@127.0.0.1"]

    (tmp_path / "hosts").write_text("a@127.0.0.1")
    zc.run(main, store=tmp_path / "state.db")
