"""examples/pipeline writes a complete file: in any order of starting, with a slow worker, and through restarts."""

import gzip
import random
import re
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from itertools import permutations

import pytest

import zmqcluster as zc
from tests.support.command_line.launcher import await_true, up
from tests.support.readme import ROOT

pytest.importorskip("tqdm")
pytestmark = pytest.mark.cluster

FOUR_WORKERS = ["-f", str(ROOT / "examples/pipeline/Procfile"), "--scale", "work=4", "--until", "read"]
STAGES = {"read": ["read", "source"], "work": ["work"], "write": ["write", "target"]}


class Pipeline:
    def __init__(self, folder, stack, bus):
        self.folder = folder
        self.stack = stack
        self.bus = bus
        self.programs = []

    def fill(self, blocks_count):
        self.data = b"".join(random.Random(number).randbytes(1024) * 1024 for number in range(blocks_count)) + b"end"
        (self.folder / "source").write_bytes(self.data)

    def start(self, *arguments):
        command = [sys.executable, ROOT / "examples/pipeline/pipeline.py", *arguments]
        program = subprocess.Popen(command, cwd=self.folder, stderr=subprocess.PIPE, text=True)
        self.stack.enter_context(program)
        self.stack.callback(program.kill)
        self.programs.append(program)
        return program

    def check(self):
        for program in self.programs:
            _, logged = program.communicate(timeout=60)
            assert program.returncode == 0, logged
            assert "Traceback" not in logged
        assert gzip.decompress((self.folder / "target").read_bytes()) == self.data


@pytest.fixture
def pipeline(tmp_path, monkeypatch):
    with ExitStack() as stack:
        monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", stack.enter_context(tempfile.TemporaryDirectory()))
        yield Pipeline(tmp_path, stack, stack.enter_context(zc.Bus("pipeline")))


@pytest.mark.always
def test_one_command_runs_all_stages_to_their_end(pipeline):
    pipeline.fill(12)
    with up(pipeline.folder, *FOUR_WORKERS, SOURCE=str(pipeline.folder / "source")) as system:
        assert system.wait() == 0, system.output()
        assert "13/13" in system.lines_of("write.1")[-1] and "Traceback" not in system.output()
    assert gzip.decompress((pipeline.folder / "source.gz").read_bytes()) == pipeline.data


def test_ctrl_c_leaves_a_valid_beginning_of_the_file(pipeline):
    source, target = pipeline.folder / "source", pipeline.folder / "source.gz"
    with source.open("wb") as file:
        file.truncate(2**36)  # a hole, which takes no space
    with up(pipeline.folder, *FOUR_WORKERS, SOURCE=str(source)) as system:
        await_true(lambda: target.exists() and target.stat().st_size > 0)
        system.interrupt()
        assert system.wait() == 130, system.output()
        assert system.stopped() == ["read", *["work"] * 4, "write"]
        received_count = int(re.search(r"(\d+)/65536", system.lines_of("write.1")[-1])[1])
    assert len(gzip.decompress(target.read_bytes())) == received_count * 2**20


@pytest.mark.parametrize("order", list(permutations(STAGES)), ids="_".join)
def test_the_stages_start_in_any_order(pipeline, order):
    pipeline.fill(12)
    with pipeline.bus.subscribe("done") as done:
        running = set()
        pipeline.bus.watch_programs(lambda name, _: (running.add(name), pipeline.bus.publish("started", name)))
        for stage in order:
            with pipeline.bus.subscribe("started") as started:
                pipeline.start(*STAGES[stage])
                while stage not in running:
                    started.get(30)
        done.get(30)
    pipeline.check()


def test_a_slow_worker_and_a_restart_of_each_worker_lose_no_block(pipeline):
    """The test's own subscription holds the pipeline back, so each restart happens in the middle of the file."""
    pipeline.fill(60)
    with pipeline.bus.subscribe("blocks", backlog_max=1) as blocks:
        delays = ["0.01", "1"]
        workers = [pipeline.start("work", "--delay-s", each) for each in delays]
        pipeline.bus.subscribers("done", min_count=2, timeout_s=30)  # the last step before a worker handles SIGTERM
        pipeline.start("write", "target")
        pipeline.start("read", "source")
        for stopped in ([0], [1], [0, 1]):
            for _ in range(12):
                blocks.get(30)
            for index in stopped:
                workers[index].terminate()
            for index in stopped:
                workers[index].wait(30)
                workers[index] = pipeline.start("work", "--delay-s", delays[index])
            pipeline.bus.subscribers("done", min_count=2, timeout_s=30)
    pipeline.check()
