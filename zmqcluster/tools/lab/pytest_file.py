"""Pytest file that repeats a run of the lab, repairs what is still broken, and checks that each worker runs once.

A program of the demo is in it as a whole, so that it can be read and changed; one of the user is imported.
"""

import inspect
from collections.abc import Iterator
from importlib import import_module

from zmqcluster.tools.lab.script import DOWN, Action, Faults, Script
from zmqcluster.tools.lab.simulated_run import START_MS

DEMO = "zmqcluster.demo."
FACADE = "import zmqcluster as zc"
TESTING = "from zmqcluster.testing import Simulation, checkers"
TEST = """

def test_each_worker_runs_once_after_the_faults():
    with Simulation(seed={seed}, nodes={nodes}) as simulation:
        for name in simulation.names:
            simulation.start(name, {main})
        simulation.run_ms({start_ms:_} - simulation.loop.now_ms)
        workers = list(simulation.children())
        assert workers, "the program has started no worker"
        {steps}
        simulation.holds(lambda: checkers.one_process_per_id(workers, simulation.children()), within_ms=60_000)
"""


def pytest_file(script: Script, path: str) -> str:
    """Return the text of the file. ``path`` is the program of the run, as ``module:name``."""
    module, _, main = path.partition(":")
    if module.startswith(DEMO):
        program = inspect.getsource(import_module(module)).replace(FACADE, f"{FACADE}\n{TESTING}", 1)
    else:
        program = f"{TESTING}\n\nfrom {module} import {main.partition('.')[0]}\n"
    steps = "\n        ".join(_steps(script))
    return program + TEST.format(seed=script.seed, nodes=script.nodes, main=main, start_ms=START_MS, steps=steps)


def _steps(script: Script) -> Iterator[str]:
    now_ms = 0
    for action in script.actions:
        if action.at_ms > now_ms:
            yield f"simulation.run_ms({action.at_ms - now_ms:_})"
            now_ms = action.at_ms
        yield _call(action)
    yield f"simulation.run_ms({script.until_ms - now_ms:_})"
    yield from map(_call, _repairs(Faults(script.actions)))


def _repairs(faults: Faults) -> Iterator[Action]:
    if faults.cuts:
        yield Action(0, "heal")
    for node, state in faults.nodes.items():
        yield Action(0, "restart" if state == DOWN else "resume", (node,))


def _call(action: Action) -> str:
    arguments = ", ".join(f'"{argument}"' for argument in action.arguments)
    return f"simulation.{action.verb}({arguments})"
