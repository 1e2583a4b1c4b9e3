"""The guide's recipe for services and handlers that share an instrument."""

import subprocess
import sys
from pathlib import Path

from tests.support.command_line.commands import CommandHost
from tests.support.node_process import ROOT

PROGRAM = """
import time, zmqcluster as zc
from concurrent.futures import ThreadPoolExecutor

{recipe}

class Instrument:
    commands = []

    def write(self, command):
        self.commands.append(command)

    def read(self):
        time.sleep(0.005)  # it measures, and then answers the last command
        return self.commands[-1]

def ask(name):
    bus.publish("reset", None)
    return name, bus.request(name, timeout_s=30)

with zc.Bus("lab") as bus, ThreadPoolExecutor(4) as callers:
    serve_instrument(bus, Instrument())
    print(sorted(set(callers.map(ask, ["voltage", "current"] * 8))))
print(len(Instrument.commands))
"""


def test_each_service_gets_the_answer_to_its_own_query(tmp_path: Path) -> None:
    section = (ROOT / "docs/bus/guide.md").read_text(encoding="utf-8").split("### Sharing an instrument")[1]
    recipe = section.split("```")[1].removeprefix("python runnable")
    command = [sys.executable, "-c", PROGRAM.format(recipe=recipe)]
    output = subprocess.check_output(command, env=CommandHost(tmp_path).environment(), text=True, timeout=60)
    assert output.splitlines() == ["[('current', 'CURR?'), ('voltage', 'VOLT?')]", "32"]
