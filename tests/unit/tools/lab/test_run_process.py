"""Processes of the lab's runs: each kind of program of a user gets an answer that names its problem."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from zmqcluster.tools.lab.app import run_in_process
from zmqcluster.tools.lab.script import Script

SCRIPT = Script("own", 1, 2, 100)
PROGRAMS = {
    "async def main():\n    pass\n": "The program has ended on every node",
    "import os\n\nasync def main():\n    os._exit(3)\n": "exit code 3",
    "import sys\n\nasync def main():\n    sys.exit('no name')\n": "SystemExit: no name (program3.py, line 4, in main)",
    "async def main()\n    pass\n": "cannot import program4: expected ':' (program4.py, line 1)",
    "TABLE = {}['url']\n": "cannot import program5: KeyError: 'url' (program5.py, line 1)",
    "async def main():\n    raise LookupError('no table')\n": "LookupError('no table') (program6.py, line 2, in main)",
    "import zmqcluster as zc\n\nasync def main():\n    pass\n\nzc.run(main, name='real@127.0.0.1')\n": "has ended",
    "import zmqcluster as zc\n\nasync def go():\n    pass\n\ndef main():\n    zc.run(go)\n": "lab program8:go",
}


async def run(path: str) -> list[dict[str, Any]]:
    return [json.loads(text) async for text in run_in_process(path, SCRIPT)]


def test_every_program_gets_an_answer_that_names_its_problem(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    for number, (text, problem) in enumerate(PROGRAMS.items(), 1):
        (tmp_path / f"program{number}.py").write_text(text)
        *_, answer = asyncio.run(run(f"program{number}:main"))
        reasons = [frame["sentences"]["reason"] for frame in answer["frames"]]
        assert problem in " ".join([answer["problem"], *reasons])


def test_blocking_program_is_located_while_it_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "busy.py").write_text("async def main():\n    while True:\n        pass\n")
    monkeypatch.syspath_prepend(tmp_path)

    async def first_place() -> str:
        runs = run_in_process("busy:main", SCRIPT)
        async for text in runs:
            if place := json.loads(text)["at"]:
                await runs.aclose()
                return str(place)
        return ""

    assert asyncio.run(first_place()).startswith("busy.py, line ")
