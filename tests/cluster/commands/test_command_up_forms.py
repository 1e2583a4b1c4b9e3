"""The forms that commands have in real Procfiles, each through a Ctrl-C, the end of a job, and a killed launcher."""

import os
import shutil
import signal
import sys
import venv

import pytest

from tests.support.command_line.launcher import await_true, up

pytestmark = pytest.mark.cluster

# After its stop, it still needs its pool, and then prints its result. A second SIGTERM would end it at once.
WORK = """
import contextlib, multiprocessing, os, sys
from concurrent.futures import ProcessPoolExecutor
import zmqcluster as zc

pool = ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
pool.submit(abs, 0).result()
with contextlib.suppress(SystemExit), zc.Bus("job") as bus:  # SIGTERM may come just before the wait
    bus.on("rows", print)
    print("ready", file=sys.stderr)
    open(os.environ["READY"], "w").close()
    bus.wait()
with pool, open(os.environ["RESULT"], "w") as file:
    print(pool.submit(abs, -42).result(), file=file)
if os.environ.get("PRINTS"):
    print(42)
sys.exit(int(os.environ.get("CODE", 0)))
"""
FORMS = {
    "plain": "python work.py",
    "cd": "cd backend && python ../work.py",
    "assignment": "A=1 B='x y' python work.py",
    "exec": "cd . && exec python work.py",
    "timeout": "timeout 600 python work.py",
    "cd and timeout": "cd . && timeout 600 python work.py",
    "uv": "uv run --no-project --offline python work.py",
    "npm": "npm run --silent --no-update-notifier work",
    "script": "./work.sh",
    "redirection": "python work.py > work.log 2>&1",
    "redirection of bash": "python work.py &> work.log",
    "pipe": "PRINTS=1 python work.py | LC_ALL=C sort > out",
    "pipes": "PRINTS=1 timeout 600 python work.py|sort|cat>out",
    "subshell": "(PRINTS=1 python work.py | sort) > out",
    "source": "tail -f /dev/null | python work.py",
}


@pytest.fixture
def start(tmp_path):
    (tmp_path / "backend").mkdir()
    (tmp_path / "work.py").write_text(WORK, encoding="utf-8")
    (tmp_path / "work.sh").write_text("#!/bin/sh\npython work.py\nexit $?\n", encoding="utf-8")
    (tmp_path / "work.sh").chmod(0o755)
    (tmp_path / "package.json").write_text('{"scripts": {"work": "cd . && python work.py"}}', encoding="utf-8")

    def with_form(form, *arguments, **variables):
        for program in {"timeout", "uv", "npm"} & set(FORMS[form].split()):
            if shutil.which(program) is None:
                pytest.skip(f"{program} is not in PATH")
        (tmp_path / "Procfile").write_text(f"read: true\nwork: {FORMS[form]}", encoding="utf-8")
        files = {"READY": str(tmp_path / "ready"), "RESULT": str(tmp_path / "result")}
        return up(tmp_path, *arguments, **files, **variables)

    return with_form


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("end", ["Ctrl-C", "job", "kill"])
def test_program_finishes_its_work_and_nothing_is_left(tmp_path, start, form, end):
    with start(form, *(["--until", "read"] if end == "job" else [])) as system:
        await_true((tmp_path / "ready").exists)
        if end == "Ctrl-C":
            system.interrupt()
        elif end == "kill":
            system.expect("work.1 started")
            os.killpg(system.process.pid, signal.SIGKILL)
        assert system.wait() == (-signal.SIGKILL if end == "kill" else 0), system.output()
    for name in ["result", *(["out"] if "PRINTS" in FORMS[form] else [])]:
        assert (tmp_path / name).read_text(encoding="utf-8") == "42\n", system.output()


@pytest.mark.parametrize("form", ["plain", "cd", "timeout", "redirection"])
def test_failure_during_the_stop_fails_the_job(start, form):
    with start(form, "--until", "read", CODE="3") as system:
        assert system.wait() == 1
        system.expect("work.1 exited with code 3")


def test_entry_can_activate_another_environment(tmp_path):
    venv.create(tmp_path / "env", symlinks=True)
    show = "python -c 'import sys; print(sys.prefix)'"
    (tmp_path / "Procfile").write_text(f"own: {show}\nother: . env/bin/activate && {show}", encoding="utf-8")
    with up(tmp_path) as system:
        assert system.wait() == 0
    assert system.lines_of("own.1") + system.lines_of("other.1") == [sys.prefix, str(tmp_path / "env")]


def test_differences_from_foreman_are_named_at_the_start(tmp_path, monkeypatch):
    monkeypatch.delenv("PORT", raising=False)
    (tmp_path / ".env").touch()
    (tmp_path / "Procfile").write_text("web: echo $PORT", encoding="utf-8")
    with up(tmp_path) as system:
        assert system.wait() == 0
    assert [line.partition(". ")[0] for line in system.lines_of("up")[:2]] == [".env is not read", "$PORT is not set"]
