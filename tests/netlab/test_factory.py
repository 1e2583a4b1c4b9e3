"""The factory example on two hosts, through a cut and a ``kill -9``."""

import os
import re
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.support.cookie import COOKIE
from tests.support.logged_program import Program
from tests.support.netlab import Lab
from tests.support.node_process import ROOT

GRADED = r"reading \d+ is (fine|too hot)"
FRAME = "the frame is"
GAP = "has lagged, and may have lost messages"


def test_factory_survives_a_cut_and_a_kill(tmp_path: Path) -> None:
    with Lab(2) as lab, ExitStack() as stack:
        hub = f"settings@{lab['a'].address}"
        programs: list[Program] = []

        def start(host: str, command: str) -> Program:
            environment = os.environ | {
                "ZMQCLUSTER_COOKIE": COOKIE,
                "ZMQCLUSTER_RUN_DIR": str(lab.run_dir / host),
                "ZMQCLUSTER_TOPOLOGIES": f'[{{type = "Static", names = ["{hub}"]}}]',
            }
            words = ["ip", "netns", "exec", lab[host].namespace, sys.executable, *command.split()]
            program = Program(words, ROOT / "examples/factory", environment, tmp_path / f"{len(programs)}.log")
            stack.callback(program.kill)
            programs.append(program)
            return program

        start("a", f"settings.py {hub}")
        analyser = start("a", "analyser.py")
        start("a", "grader.py")
        far = start("a", "consumer.py one")
        killed = start("a", "consumer.py two")
        near = start("b", "consumer.py three")
        near_grader = start("b", "grader.py")
        camera = start("b", "camera.py")
        start("b", "sensor.py")  # it begins when it has the retained setting of the other host
        consumers = [near, far, killed]
        for consumer in consumers:
            consumer.expect(GRADED)
        analyser.expect(FRAME)

        analyser.skip_output()
        lab.cut("a", "b")
        analyser.expect(GAP)
        near.expect_new(GRADED)
        analyser.skip_output()
        lab.heal()
        analyser.expect(FRAME)
        for consumer in consumers:
            consumer.expect_new(GRADED)

        victims = [killed, near_grader, camera]
        analyser.skip_output()
        for victim in victims:
            victim.kill()
        start("b", "camera.py")
        analyser.expect(GAP)
        analyser.expect_new(FRAME)
        near.expect_new(GRADED)
        far.expect_new(GRADED)

        numbers = re.findall(r"reading (\d+)", "".join(consumer.output() for consumer in consumers))
        assert len(set(numbers)) == len(numbers)
        for program in programs:
            assert "Traceback" not in program.output()
            assert program in victims or program.process.poll() is None
