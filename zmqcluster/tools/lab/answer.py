"""Answer to the page: all frames of a run, its story, and the pytest file that repeats it.

    {"frames": [...], "until_ms": 6000, "story": [...], "test": "...", "problem": ""}

A run that was ended early has the frames until then, perhaps none, and a problem.
"""

import inspect
from collections.abc import Iterator
from importlib import import_module
from typing import Any

from zmqcluster.tools.lab.frame import noun_for
from zmqcluster.tools.lab.script import DOWN, Action, Faults, Script
from zmqcluster.tools.lab.sentences import describe, describe_shards, describe_store
from zmqcluster.tools.lab.simulated_run import START_MS, SimulatedRun
from zmqcluster.tools.lab.story import story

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


def answer(run: SimulatedRun, path: str, problem: str = "") -> dict[str, Any]:
    """Return the answer for a run of the program ``path``."""
    return {
        "frames": list(_frames(run)),
        "until_ms": max(0, min(int(run.now_ms), run.script.until_ms)),
        "story": story(run),
        "test": pytest_file(run.script, path),
        "problem": problem,
    }


def _first_error(run: SimulatedRun) -> str:
    """Return the reason why no worker runs. Where workers run, errors are part of the story."""
    has_workers = run.workers or any(frame.workers for _, frame in run.frames)
    return "" if has_workers else next((line.text for line in run.lines if line.is_error), "")


def _frames(run: SimulatedRun) -> Iterator[dict[str, Any]]:
    known = set(run.workers)
    error = _first_error(run)
    first_action_ms = run.script.actions[0].at_ms if run.script.actions else run.script.until_ms
    for at_ms, frame in tuple(run.frames):
        known.update(frame.workers)
        sentences = describe(frame, sorted(known), is_first=at_ms < first_action_ms)
        yield {
            "at_ms": at_ms,
            "nodes": [{"name": name, "state": state} for name, state in frame.nodes.items()],
            "edges": [{"one": edge.one, "other": edge.other, "state": edge.state} for edge in frame.edges],
            "cuts": frame.cuts,
            "workers": frame.workers,
            "noun": noun_for(known),
            "sentences": {
                "workers": sentences.workers,
                "reason": error or sentences.reason,
                "names": sentences.names,
                "shards": describe_shards(frame),
                "store": describe_store(frame, run.store.refused[: frame.refused_count], is_used=run.store.is_used),
            },
        }


# --- the pytest file: it repeats the run, repairs what is still broken, and checks that each worker runs once
#
# A program of the demo is in it as a whole, so that it can be read and changed; one of the user is imported.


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
