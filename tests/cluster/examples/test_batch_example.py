"""examples/batch through the death of a child, Ctrl-C and kill -9. With ``-m soak`` it converts 20,000 files."""

import gzip
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.bus.queue_scripts import await_value
from tests.support.readme import ROOT

pytest.importorskip("tqdm")
pytestmark = [pytest.mark.cluster, pytest.mark.skipif(sys.platform != "linux", reason="it finds the children in /proc")]

WITHIN_S = 240


@contextmanager
def running_batch(folder: Path) -> Iterator[subprocess.Popen[str]]:
    """As in a terminal, the script and its children are one process group."""
    command = [sys.executable, ROOT / "examples/batch/batch.py", "source", "target"]
    environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": str(folder)}
    with (
        (folder / "log").open("a") as log,
        subprocess.Popen(
            command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=log, text=True, process_group=0
        ) as script,
    ):
        try:
            yield script
        finally:
            with suppress(ProcessLookupError):
                os.killpg(script.pid, signal.SIGKILL)


@contextmanager
def held_file(path: Path, script: subprocess.Popen[str]) -> Iterator[int]:
    """Wait until a child reads this named pipe, and yield its pid. After the block, the path is an ordinary file."""
    with path.open("w"):
        await_value(lambda: len(readers_of(path, script.pid)), 1)
        [child] = readers_of(path, script.pid)
        path.with_suffix(".new").write_text(path.stem)
        path.with_suffix(".new").replace(path)
        yield child


def readers_of(path: Path, parent: int) -> list[int]:
    children = [pid for each in Path(f"/proc/{parent}/task").glob("*/children") for pid in each.read_text().split()]
    return [int(pid) for pid in children if path in map(target_of, Path(f"/proc/{pid}/fd").iterdir())]


def target_of(link: Path) -> Path | None:
    with suppress(FileNotFoundError):  # the descriptor has just been closed
        return link.readlink()


@pytest.mark.timeout(3 * WITHIN_S)
@pytest.mark.parametrize("files_count", [200, pytest.param(20_000, marks=pytest.mark.soak)])
def test_batch_converts_each_file_through_all_interruptions(tmp_path: Path, files_count: int) -> None:
    source = tmp_path / "source"
    source.mkdir()
    paths = [source / f"{number}.json" for number in range(100_000, 100_000 + files_count)]
    pipes = [paths[files_count * share // 4] for share in (1, 2, 3)]
    for path in paths:
        os.mkfifo(path) if path in pipes else path.write_text(path.stem)
    (source / "broken.json").write_text("{")

    with running_batch(tmp_path) as script:
        with held_file(pipes[0], script) as child:
            os.kill(child, signal.SIGKILL)
        with pipes[1].open("w") as pipe:
            os.killpg(script.pid, signal.SIGINT)
            pipe.write(pipes[1].stem)
        assert (script.communicate(timeout=WITHIN_S)[0], script.returncode) == ("", 1)
    first_output = tmp_path / "target" / f"{paths[0].name}.gz"
    converted_ns = first_output.stat().st_mtime_ns

    with running_batch(tmp_path) as script, held_file(pipes[2], script):
        script.kill()
        assert script.communicate(timeout=WITHIN_S)[0] == ""  # the output ends when the children have exited too

    with running_batch(tmp_path) as script:
        assert script.communicate(timeout=WITHIN_S)[0] == f"{files_count + 1} files, 1 failed\n"
        assert script.returncode == 1

    outputs = sorted((tmp_path / "target").glob("*.gz"))
    assert [json.loads(gzip.decompress(each.read_bytes())) for each in outputs] == [int(each.stem) for each in paths]
    assert first_output.stat().st_mtime_ns == converted_ns
    log = (tmp_path / "log").read_text()
    assert "run the same command to continue" in log and "100%" in log

    (source / "broken.json").unlink()
    with running_batch(tmp_path) as script:
        assert script.communicate(timeout=WITHIN_S)[0] == f"{files_count} files, 0 failed\n"


def test_batch_finds_files_with_unusual_names_and_no_folders(tmp_path: Path) -> None:
    names = ["REPORT.JSON", os.fsdecode(b"caf\xe9.json"), "export.json/part.json"]
    (tmp_path / "source/export.json").mkdir(parents=True)
    for name in names:
        (tmp_path / "source" / name).write_text("1")
    with running_batch(tmp_path) as script:
        assert script.communicate(timeout=WITHIN_S)[0] == "3 files, 0 failed\n"
    assert [gzip.decompress((tmp_path / "target" / f"{name}.gz").read_bytes()) for name in names] == [b"1"] * 3
