"""Answer to the page: all frames of a run, its story, and the pytest file that repeats it.

    {"frames": [...], "until_ms": 6000, "story": [...], "test": "...", "problem": ""}

A run that was ended early has the frames until then, perhaps none, and a problem.
"""

from collections.abc import Iterator
from typing import Any

from zmqcluster.tools.lab.frame import noun_for
from zmqcluster.tools.lab.pytest_file import pytest_file
from zmqcluster.tools.lab.sentences import describe, describe_shards, describe_store
from zmqcluster.tools.lab.simulated_run import SimulatedRun
from zmqcluster.tools.lab.story import story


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
