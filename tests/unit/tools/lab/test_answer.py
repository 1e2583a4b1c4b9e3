"""Runs of the lab with its three programs: what a cut does to workers, and the pytest file that repeats the run."""

import asyncio
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.program.load import load
from zmqcluster.tools.lab.answer import answer
from zmqcluster.tools.lab.script import PROGRAMS, SHARDED, parse_script
from zmqcluster.tools.lab.simulated_run import SimulatedRun, run_script
from zmqcluster.tools.lab.watched_run import LINES_MAX, collect_output

ROOT = Path(__file__).parents[4]
CUT = {"at_ms": 500, "do": "cut", "one": ["a", "b", "c"], "other": ["d", "e"]}
FAULTS = [CUT, {"at_ms": 2_500, "do": "heal"}, {"at_ms": 3_500, "do": "crash", "node": "b"}]


class Counter(zc.GenServer, durable="lab_counters"):
    total: int = 0

    @zc.call
    def add(self) -> None:
        self.total += 1


async def count() -> None:
    counters = zc.Workers(Counter)
    await zc.Supervisor.start_link([counters])
    while True:
        await asyncio.sleep(0.2)
        with suppress(zc.ClusterError):
            await counters["visits"].add()


def answered(path: str, script: dict[str, Any], nodes: int) -> dict[str, Any]:
    run = SimulatedRun(parse_script(script, nodes))
    with collect_output(run):
        run_script(run, load(path))
    return answer(run, path)


@pytest.fixture(scope="module")
def answers() -> dict[str, dict[str, Any]]:
    script = {"seed": 17, "until_ms": 4_500, "actions": FAULTS}
    return {key: answered(program.path, {**script, "program": key}, 5) for key, program in PROGRAMS.items()}


def sentences(answer: dict[str, Any]) -> list[str]:
    """What is said of the workers, each change once."""
    said = [frame["sentences"]["workers"] for frame in answer["frames"]]
    return [text for index, text in enumerate(said) if index == 0 or text != said[index - 1]]


def test_each_side_of_a_cut_runs_all_workers_if_names_are_available(answers: dict[str, dict[str, Any]]) -> None:
    assert sentences(answers["available"])[:2] == ["All 24 workers run once.", "All 24 workers run twice."]


def test_no_worker_runs_twice_if_names_are_unique(answers: dict[str, dict[str, Any]]) -> None:
    said = sentences(answers["unique"])
    assert "All 24 workers run once, none on d and e." in said
    assert any("nowhere" in text for text in said)
    assert not any("twice" in text for text in said)


def test_only_the_larger_side_runs_workers_with_quorum_placement(answers: dict[str, dict[str, Any]]) -> None:
    assert sentences(answers["majority"])[1] == "All 24 workers run once, none on d and e."


def test_story_tells_the_faults_who_noticed_them_and_the_workers(answers: dict[str, dict[str, Any]]) -> None:
    story = answers["available"]["story"]
    assert [(at_ms, text) for at_ms, kind, text in story if kind == "fault"] == [
        (500, "The network is cut: a b c | d e"),
        (2_500, "The network is healed"),
        (3_500, "b is killed, as by kill -9"),
    ]
    texts = [text for _, _, text in story]
    assert texts[1:5] == [
        "a, b and c lose d and e",
        "d and e lose a, b and c",
        "11 workers start on a, b and c",
        "13 workers start on d and e",
    ]
    assert [at_ms for at_ms, *_ in story] == sorted(at_ms for at_ms, *_ in story)


def test_pytest_files_repeat_the_runs_and_pass(answers: dict[str, dict[str, Any]], tmp_path: Path) -> None:
    for key, answered in answers.items():
        (tmp_path / f"test_{key}.py").write_text(answered["test"])
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", str(tmp_path)]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "3 passed" in ended.stdout, ended.stdout


def test_no_effect_is_told_before_the_fault_that_causes_it() -> None:
    kills = [{"at_ms": 500 + 100 * index, "do": "crash", "node": node} for index, node in enumerate("abc")]
    script = {"program": "available", "seed": 17, "until_ms": 1_500, "actions": kills}
    story = answered(PROGRAMS["available"].path, script, 5)["story"]
    assert [text.partition(",")[0] if kind == "fault" else text for _, kind, text in story if kind != "workers"] == [
        "a is killed",
        "b, c, d and e lose a",
        "b is killed",
        "c, d and e lose b",
        "c is killed",
        "d and e lose c",
    ]


def test_output_and_errors_of_a_program_are_in_the_story(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "lab_program.py").write_text(
        "import zmqcluster as zc\n\nasync def main():\n    print('ready')\n    raise LookupError('no such table')\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    found = answered("lab_program:main", {"program": "own", "seed": 1, "until_ms": 100, "actions": []}, 2)
    assert [text for _, kind, text in found["story"] if kind == "output"] == ["b: ready"]
    error = "process (main) crashed: LookupError('no such table') (lab_program.py, line 5, in main)"
    assert found["story"][-1][1:] == ("error", f"b: {error}")
    assert found["frames"][0]["sentences"]["reason"] == error
    assert "from lab_program import main\n" in found["test"]


def test_lab_says_what_the_store_has_refused(answers: dict[str, dict[str, Any]]) -> None:
    assert any("not durable" in frame["sentences"]["store"] for frame in answers["available"]["frames"])
    cut = {"at_ms": 100, "do": "cut", "one": ["a"], "other": ["b"]}
    found = answered(f"{__name__}:count", {"program": "own", "seed": 1, "until_ms": 4_000, "actions": [cut]}, 2)
    first, *_, last = (frame["sentences"]["store"] for frame in found["frames"])
    assert first == "The store has refused nothing."
    assert last.startswith("The store has refused ") and "of lab_counters/visits, because another instance" in last
    assert any(kind == "store" and "of lab_counters/visits, made on" in text for _, kind, text in found["story"])


def test_endless_output_is_truncated_with_a_note() -> None:
    run = SimulatedRun(parse_script({"program": "own", "seed": 1, "until_ms": 100, "actions": []}, 2))
    with collect_output(run):
        for number in range(2 * LINES_MAX):
            print(number)
    assert [line.text for line in run.lines[-2:]] == [
        str(LINES_MAX - 2),
        f"… the lab shows the first {LINES_MAX} lines",
    ]


def test_shards_are_called_shards_and_their_workers_are_counted() -> None:
    script = {"program": "own", "seed": 1, "until_ms": 1_000, "actions": [{"at_ms": 100, "do": "crash", "node": "b"}]}
    found = answered(SHARDED, script, 3)
    assert sentences(found)[0] == sentences(found)[-1] == "All 24 shards run once."
    assert any(" shards start on " in entry.text for entry in found["story"])
    counts = re.findall(r"has (\d+) in (\d+)", found["frames"][0]["sentences"]["shards"])
    assert [sum(map(int, column)) for column in zip(*counts, strict=True)] == [120, 24]
