"""The programs of the factory example, alone and together. tests/netlab/test_factory.py has them on two hosts."""

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TypedDict

import pytest

import zmqcluster as zc
from tests.support.command_line.launcher import up
from tests.support.readme import ROOT

pytestmark = pytest.mark.cluster

FOLDER = ROOT / "examples/factory"
WITHIN_S = 60


class Numbered(TypedDict):
    """Without a type, a reading would arrive as any class named Reading that an earlier test has declared."""

    number: int


@pytest.fixture(autouse=True)
def own_run_dir(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with tempfile.TemporaryDirectory(prefix="zc-") as folder:  # the paths of pytest are too long for sockets
        monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", folder)
        yield


@contextmanager
def running(program: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, str(FOLDER / program), *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as child:
        try:
            yield child
        except Exception as error:
            child.terminate()
            _, log = child.communicate(timeout=WITHIN_S)
            error.add_note(f"{program} has ended with {child.returncode}, and logged:\n{log}")
            raise
        finally:
            child.terminate()


def test_programs_are_short() -> None:
    assert sum(len(each.read_text(encoding="utf-8").splitlines()) for each in FOLDER.glob("*.py")) <= 82


def test_one_command_starts_all_and_ctrl_c_ends_all(tmp_path) -> None:
    with up(tmp_path, "-f", str(FOLDER / "Procfile"), "--scale", "consumer=3", "--scale", "grader=2") as factory:
        for words in (*(rf"consumer.{number} \| reading" for number in (1, 2, 3)), "is fine", "camera.belt: the frame"):
            factory.expect(words)
        factory.interrupt()
        assert factory.wait() == 0
        assert len(factory.stopped()) == 9 and "Traceback" not in factory.output()


def test_sensor_that_starts_late_gets_its_setting() -> None:
    """The sensor outlives the Bus, whose block raises if a subscriber is killed before it has confirmed a message."""
    with ExitStack() as programs, zc.Bus("factory") as bus, bus.subscribe("sensor.>", Numbered) as readings:
        bus.publish("settings.interval_s", 0.01, retain=True)
        programs.enter_context(running("sensor.py"))
        assert [readings.get(WITHIN_S).value["number"] for _ in range(3)] == [0, 1, 2]


def test_grader_survives_wrong_requests() -> None:
    with running("grader.py"), zc.Bus("factory") as bus:
        for _ in range(12):
            with pytest.raises(zc.RemoteError):
                bus.request("grade", "warm", timeout_s=WITHIN_S)
        assert [bus.request("grade", celsius) for celsius in (210, 210.5)] == ["fine", "too hot"]
