"""A program or a forked child that ends normally delivers its casts, or logs each loss."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.layouts import both_layouts
from tests.support.node_process import ROOT
from tests.support.postgres_server import new_database

PROGRAM = (sys.executable, "-m", "tests.support.durable.exiting_program")
CASTS_COUNT = 6
ALL_DELIVERED = ("", CASTS_COUNT)


class Program:
    def __init__(self, folder: Path, shards: int | None) -> None:
        self.environment = os.environ | {
            "ZMQCLUSTER_STORE": str(folder / "donors.db"),
            "ZMQCLUSTER_RUN_DIR": str(folder / "run"),
            "ZMQCLUSTER_COOKIE": "of this test",
            "SHARDS": str(shards or 0),
        }

    def run(self, *command: str, role: str = "") -> subprocess.CompletedProcess[str]:
        environment = self.environment | {"ROLE": role}
        ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=100)
        assert ran.returncode == 0, ran.stderr
        return ran

    def log_of(self, ending: str, role: str = "") -> str:
        return self.run(*PROGRAM, ending, role=role).stderr

    def total(self) -> int:
        return int(self.run(*PROGRAM, "total").stdout)

    @contextmanager
    def serving(self) -> Iterator[None]:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen((*PROGRAM, "serve"), cwd=ROOT, env=self.environment, **pipes) as node:
            assert node.stdout.readline() == b"ready\n"
            yield


@pytest.fixture
def program(tmp_path: Path, request: pytest.FixtureRequest) -> Program:
    return Program(tmp_path, request.getfixturevalue("shards") if "shards" in request.fixturenames else None)


@both_layouts
def test_background_commits_its_casts(program: Program) -> None:
    assert (program.log_of("return"), program.total()) == ALL_DELIVERED


@pytest.mark.parametrize("ending", ["sys.exit", "own_pool", "thread", "early_hook", "late_hook"])
def test_casts_and_their_handlers_work_while_the_interpreter_exits(ending: str, program: Program) -> None:
    assert (program.log_of(ending), program.total()) == ALL_DELIVERED


def test_background_commits_its_casts_to_postgresql(program: Program) -> None:
    program.environment["ZMQCLUSTER_STORE"] = new_database()
    assert (program.log_of("early_hook"), program.total()) == ALL_DELIVERED


@both_layouts
def test_client_delivers_its_casts_from_each_kind_of_child(program: Program, shards: int | None) -> None:
    endings = ["fork", "spawned_pool", "executor"] if shards else ["return", "process", "pool"]
    with program.serving():
        logs = {ending: program.log_of(ending, "client") for ending in endings}
    assert (logs, program.total()) == (dict.fromkeys(endings, ""), len(endings) * CASTS_COUNT)


def test_child_ends_although_sigterm_has_not_interrupted_its_wait(program: Program) -> None:
    assert (program.log_of("sleeping_child"), program.total()) == ALL_DELIVERED


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells a process that it was forked")
def test_child_that_imports_the_package_after_the_fork(program: Program) -> None:
    child = "import tests.support.durable.exiting_program as p; p.cast_all(); os._exit(0)"
    ran = program.run(sys.executable, "-c", f"import os\nif os.fork(): os.wait()\nelse: {child}")
    assert (ran.stderr, program.total()) == ALL_DELIVERED


def test_child_without_a_cluster_learns_that_its_cast_is_not_sent(program: Program) -> None:
    environment = program.environment | {"ROLE": "client"}
    ran = subprocess.run((*PROGRAM, "pool"), cwd=ROOT, env=environment, capture_output=True, text=True, timeout=100)
    assert ran.returncode == 1
    assert "NoMember: no node that runs the workers 'donors' is up" in ran.stderr
    assert "are lost" not in ran.stderr


def test_child_delivers_the_casts_of_another_thread(program: Program) -> None:
    assert (program.log_of("thread_of_pool"), program.total()) == ALL_DELIVERED


def test_main_program_keeps_its_exit_and_its_signals(program: Program) -> None:
    before = "import os, signal, zmqcluster as zc; state = lambda: (os._exit, signal.getsignal(15)); before = state()"
    program.run(sys.executable, "-c", f"{before}; zc.Background().start(); assert state() == before")


def test_stop_joins_the_thread_although_the_end_of_its_lease_is_handled_late(program: Program) -> None:
    """Otherwise the interpreter's exit freezes that thread, and a pool's SIGTERM then waits for it in vain."""
    source = """if True:
        import threading, time
        from zmqcluster.program.host.lease import Lease
        from zmqcluster.program.host.node_host import HOST
        lease = Lease(Lease.until_released, 20, is_of_bus=False)
        lease.ended.add_done_callback(lambda _: time.sleep(0.3))  # as a busy host would
        HOST.start(lease)
        HOST.stop(lease)
        print(threading.active_count())
    """
    assert program.run(sys.executable, "-c", source).stdout == "1\n"


def test_sigterm_of_a_pool_waits_for_the_stop_that_it_interrupts(program: Program) -> None:
    """The signal arrives while the exit holds the lock of a future, which the loop needs to report the node's end."""
    source = """if True:
        import multiprocessing, signal, zmqcluster as zc
        from zmqcluster.program.host.lease import Lease
        def release_with_sigterm(lease, release=Lease.release):
            Lease.release = release
            with lease.ended._condition:
                release(lease)
                signal.raise_signal(signal.SIGTERM)
        multiprocessing.current_process().daemon = True
        zc.Background(shutdown_s=5).start()
        Lease.release = release_with_sigterm
    """
    command = (sys.executable, "-c", source)
    ran = subprocess.run(command, cwd=ROOT, env=program.environment, capture_output=True, text=True, timeout=100)
    assert ran.returncode == -signal.SIGTERM, ran.stderr
    assert "abandoned" not in ran.stderr


@pytest.mark.parametrize("ending", ["sys.exit(0)", "os._exit(0)"])
def test_process_that_is_forked_during_the_stop_of_a_child_obeys_sigterm(program: Program, ending: str) -> None:
    source = f"""if True:
        import multiprocessing, os, signal, sys, zmqcluster as zc
        class Forking(zc.GenServer):
            async def init(self):
                zc.trap_exits()
            async def terminate(self, reason):
                if os.fork() == 0:
                    signal.raise_signal(signal.SIGTERM)
                    os._exit(0)
                print(os.waitstatus_to_exitcode(os.wait()[1]), flush=True)
        multiprocessing.current_process().daemon = True
        zc.Background([Forking]).start()
        {ending}
    """
    assert int(program.run(sys.executable, "-c", source).stdout) == -signal.SIGTERM
