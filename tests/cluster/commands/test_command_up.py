"""``up`` with real processes: terminals, pipes, signals, children, floods, and a pipeline on the Bus."""

import fcntl
import gzip
import os
import pty
import re
import select
import signal
import subprocess
import termios
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.command_line.launcher import UP, await_true, living, up
from tests.support.logged_program import WITHIN_S
from tests.support.platforms import needs_proc

pytestmark = pytest.mark.cluster

POLITE = """
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
print("ready")
number = signal.sigwait([signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
with open("signals", "a") as file:
    print(sys.argv[1], signal.Signals(number).name, file=file)
"""
STUBBORN = """
import signal, subprocess, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
subprocess.Popen(["sleep", "600"])
print("ready")
time.sleep(600)
"""
LEAVES_A_ZOMBIE = """
import os, time
if os.fork() == 0:
    if os.fork() == 0:
        os._exit(0)
    os.setsid()
    print("keeper", os.getpid())
time.sleep(600)
"""
SLOW_NODE = """
import asyncio, os

async def main():
    try:
        print("ready", os.getpid())
        await asyncio.sleep(600)
    finally:
        await asyncio.sleep(600)
"""
READ = """
import sys
import zmqcluster as zc

with zc.Bus("job") as bus:
    for number in range(int(sys.argv[1])):
        bus.publish("tasks", number, wait=True, queue="workers")
        print(number)
"""
WORK = """
import time
import zmqcluster as zc

def work(task):
    print(task.value)
    time.sleep(0.01)
    bus.publish("results", task.value, wait=True, queue="sink")

with zc.Bus("job") as bus:
    bus.on("tasks", work, queue="workers")
    bus.wait()
"""
WRITE = """
import zmqcluster as zc

with zc.Bus("job") as bus:
    bus.on("results", lambda result: print(result.value), queue="sink")
    bus.wait()
"""
GIVES_UP = """
import contextlib
import zmqcluster as zc

with zc.Bus("job") as bus, contextlib.suppress(ValueError), bus.subscribe("tasks", queue="workers") as tasks:
    bus.publish("tasks", 0)
    for task in tasks:
        raise ValueError
"""
PLAIN_FEED = """
import time
import zmqcluster as zc

with open("fed", "w") as file, zc.Bus("job") as bus:
    bus.subscribers("ticks", min_count=1, timeout_s=None)
    for number in range(3):
        bus.publish("ticks", number)
    file.write("all")
    print("ready")
    time.sleep(600)
"""
ASYNC_FEED = """
import asyncio
import zmqcluster as zc

async def main():
    with open("fed", "w") as file:
        async with zc.AsyncBus("job") as bus:
            await bus.subscribers("ticks", min_count=1, timeout_s=None)
            for number in range(3):
                await bus.publish("ticks", number)
            file.write("all")
            print("ready")
            await asyncio.sleep(600)

asyncio.run(main())
"""
PLAIN_DESK = """
import sys, time
import zmqcluster as zc

with open("seen", "w") as file, zc.Bus("job").subscribe("ticks") as ticks:
    for tick in ticks:
        file.write(str(tick.value))
        if tick.value == int(sys.argv[1]):
            break
    print("ready")
    time.sleep(600)
"""
NAMED = """
import os, sys
import zmqcluster as zc

with zc.Bus(os.environ["PS"], **({"name": sys.argv[1]} if sys.argv[1:] else {})) as bus:
    bus.serve("status", lambda: None)
    print(bus.request_all("status", min_count=1, timeout_s=30)[0].program)
"""
TWO_POLITE = "a: python polite.py a\nb: python polite.py b"
PIPELINE = "read: python read.py $COUNT\nwork: python work.py\nwrite: python write.py"


@pytest.fixture
def folder(tmp_path):
    """Return a function that saves a Procfile beside the programs above, and returns their folder."""
    for name, text in {"polite": POLITE, "stubborn": STUBBORN, "read": READ, "work": WORK, "write": WRITE}.items():
        (tmp_path / f"{name}.py").write_text(text, encoding="utf-8")

    def with_procfile(text):
        (tmp_path / "Procfile").write_text(text, encoding="utf-8")
        return tmp_path

    return with_procfile


def signals_in(folder):
    return (folder / "signals").read_text(encoding="utf-8").splitlines()


def read_until(descriptor, pattern):
    text = ""
    while not re.search(pattern, text, re.DOTALL):
        assert select.select([descriptor], [], [], WITHIN_S)[0], text
        data = os.read(descriptor, 65536)
        assert data, text
        text += data.decode()
    return text


@contextmanager
def launcher_with(folder, **options):
    environment = {**os.environ, "TERM": "xterm", "NO_COLOR": "", "PYTHONUNBUFFERED": ""}
    with subprocess.Popen(UP, cwd=folder, env=environment, start_new_session=True, **options) as launcher:
        try:
            yield launcher
        finally:
            launcher.kill()


def take_terminal():
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup, which the launcher would respect


@pytest.mark.always
@pytest.mark.parametrize("action", ["ctrl-c", "close"])
def test_terminal_shows_colours_and_its_signals_reach_only_the_launcher(folder, action):
    here = folder(TWO_POLITE)
    with ExitStack() as stack:
        keyboard, screen = (stack.enter_context(open(each, "r+b", buffering=0)) for each in pty.openpty())
        streams = {"stdin": screen, "stdout": screen, "stderr": screen}
        launcher = stack.enter_context(launcher_with(here, **streams, preexec_fn=take_terminal))
        shown = read_until(keyboard.fileno(), "ready.*ready")
        assert "\x1b[36ma.1 |\x1b[0m ready" in shown and "\x1b[33mb.1 |\x1b[0m ready" in shown
        if action == "close":
            keyboard.close()
        else:
            keyboard.write(b"\x03")
            read_until(keyboard.fileno(), "a.1 has stopped.*b.1 has stopped")
        assert launcher.wait(WITHIN_S) == 0
    assert signals_in(here) == ["a SIGTERM", "b SIGTERM"]


def test_closed_pipe_stops_the_programs_in_order(folder):
    here = folder(f"flood: while [ ! -e go ]; do sleep 0.05; done; yes\n{TWO_POLITE}")
    with launcher_with(here, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as launcher:
        assert "\x1b" not in read_until(launcher.stdout.fileno(), "ready.*ready")
        launcher.stdout.close()
        (here / "go").touch()
        assert (launcher.wait(WITHIN_S), launcher.stderr.read()) == (0, b"")
    assert signals_in(here) == ["a SIGTERM", "b SIGTERM"]


def test_flood_hides_no_other_program_and_unread_output_holds_up_no_stop(folder):
    here = folder(f"lines: yes\nendless: tr -c x x < /dev/zero\n{TWO_POLITE}")
    with launcher_with(here, stdout=subprocess.PIPE) as launcher:
        missing = {b"a.1       | ready\n", b"b.1       | ready\n"}
        while missing:
            line = launcher.stdout.readline()
            assert 0 < len(line) < 100_000
            missing.discard(line)
        launcher.terminate()
        assert launcher.wait(WITHIN_S) == 0
    assert signals_in(here) == ["a SIGTERM", "b SIGTERM"]


def test_64_programs_print_all_their_lines_in_the_folder_of_their_file(folder, tmp_path_factory):
    here = folder("many: echo $PS; ls polite.py >&2; printf 'no line end'\nother: false")
    with up(tmp_path_factory.mktemp("elsewhere"), "-f", str(here / "Procfile"), "many", "--scale", "many=64") as system:
        assert system.wait() == 0
        for name in (f"many.{number}" for number in range(1, 65)):
            assert system.lines_of(name) == [name, "polite.py", "no line end"]


def test_command_keeps_its_bytes_in_an_ascii_locale(folder):
    here = folder("a: echo café > said")
    with up(here, LC_ALL="C", PYTHONUTF8="0", PYTHONCOERCECLOCALE="0") as system:
        assert system.wait() == 0
    assert (here / "said").read_text(encoding="utf-8") == "café\n"


def test_program_that_keeps_failing_stops_the_system(folder):
    with up(folder("a: sleep 600\nbad: echo why; exit 3")) as system:
        assert system.wait() == 1
        assert len(re.findall(r"why\n(?:.*started.*\n)*up +\| bad.1 exited with code 3", system.output())) == 5
        assert system.stopped() == ["a"]


def test_shell_waits_for_its_command_and_children_end_with_their_program(folder):
    here = folder("a: cd . && python polite.py a; touch continued\nb: sh -c 'sleep 600 & exec \"$0\" polite.py b' $PY")
    with up(here, PY=UP[0]) as system:
        system.expect("(?s)ready.*ready")
        assert len(living(system.pids())) == 5
        system.interrupt()
        assert system.wait() == 0
    assert signals_in(here) == ["a SIGTERM", "b SIGTERM"] and not (here / "continued").exists()


def test_filters_write_all_that_their_program_has_printed(folder):
    here = folder("read: python read.py 20\nwrite: python write.py | sort -n | gzip>out.gz")
    (here / "read.py").write_text(READ.replace('"tasks"', '"results"').replace("workers", "sink"), encoding="utf-8")
    with up(here, "--until", "read") as system:
        assert system.wait() == 0
    assert gzip.decompress((here / "out.gz").read_bytes()).split() == [b"%d" % number for number in range(20)]


def test_user_of_the_package_after_a_pipe_gets_sigterm(folder):
    here = folder("a: true | python -c 'import time, zmqcluster; print(\"ready\"); time.sleep(600)'")
    with up(here) as system:
        system.expect("ready")
        system.interrupt()
        assert system.wait() == 0


def test_second_ctrl_c_also_kills_the_nodes_of_a_program(folder):
    here = folder("nodes: python -m zmqcluster node shop@127.0.0.1 --local --processes 1 --app slow:main")
    (here / "slow.py").write_text(SLOW_NODE, encoding="utf-8")
    with up(here, ZMQCLUSTER_SHUTDOWN_S="600") as system:
        system.expect(r"ready \d+\n")
        node = int(re.search(r"ready (\d+)", system.output())[1])
        try:
            system.interrupt()
            system.expect("nodes.1 is still stopping")
            system.interrupt()
            assert system.wait() == 1
            await_true(lambda: not living([node]))
        finally:
            for pid in living([node]):
                os.kill(pid, signal.SIGKILL)


@needs_proc
def test_zombie_in_the_group_of_a_program_holds_up_no_stop(folder):
    """Its parent never reaps it, like the first process of many containers."""
    here = folder("a: python parent.py")
    (here / "parent.py").write_text(LEAVES_A_ZOMBIE, encoding="utf-8")
    with up(here, ZMQCLUSTER_SHUTDOWN_S="0") as system:
        system.expect(r"keeper \d+\n")
        try:
            system.interrupt()
            assert system.wait() == 0
        finally:
            os.kill(int(re.search(r"keeper (\d+)", system.output())[1]), signal.SIGKILL)


def test_program_that_ignores_sigterm_is_killed_at_its_deadline(folder):
    here = folder("a: python stubborn.py\nb: python polite.py b")
    with up(here, ZMQCLUSTER_SHUTDOWN_S="0") as system:
        system.expect("(?s)ready.*ready")
        system.interrupt()
        assert system.wait() == 1
        system.expect("(?s)a.1 was killed by signal 9.*b.1 has stopped")


def test_second_ctrl_c_kills_all_programs(folder):
    here = folder("a: python stubborn.py\nb: python polite.py b")
    with up(here) as system:
        system.expect("(?s)ready.*ready")
        system.interrupt()
        system.expect("a.1 is still stopping")
        system.interrupt()
        assert system.wait() == 1
    assert not (here / "signals").exists()


@pytest.mark.always
def test_no_process_outlives_a_killed_launcher(folder):
    here = folder("a: python stubborn.py\nb: python polite.py b | cat")
    with up(here, TMPDIR=str(here)) as system:
        system.expect("(?s)ready.*ready")
        system.expect("b.1 started")
        assert len(living(system.pids())) == 5
        os.killpg(system.process.pid, signal.SIGKILL)
        system.wait()
        await_true(lambda: not list(here.glob("zmqcluster-up-*")))
    assert signals_in(here) == ["b SIGTERM"]


def test_reload_waits_for_the_repair_of_a_typo(folder):
    here = folder("a: python program.py")

    def save(text):
        (here / "new").write_text(text, encoding="utf-8")
        (here / "new").replace(here / "program.py")

    save("import time; print('one'); time.sleep(600)")
    with up(here, "--reload") as system:
        system.expect("one")
        save("def (")
        system.expect("a.1 exited with code 1; it restarts when a file changes")
        save("print('two')")
        system.expect("(?s)two.*has finished")
        system.interrupt()
        assert system.wait() == 0 and len(system.pids()) == 3


def test_reload_waits_for_the_repair_of_the_settings(folder):
    here = folder("a: echo one")
    (here / "zmqcluster.toml").write_text("shutdown_s = = 5", encoding="utf-8")
    with up(here, "--reload") as system:
        system.expect("waiting for a file to change")
        (here / "zmqcluster.toml").unlink()
        system.expect("a.1 has finished")
        system.interrupt()
        assert system.wait() == 0


@pytest.mark.parametrize("redirection", [">&-", "<&- >&- 2>&-"])
def test_closed_streams_discard_the_output(folder, redirection):
    here = folder("a: echo one && echo two > ran")
    command = ["sh", "-c", f'exec "$@" {redirection}', "sh", *UP]
    result = subprocess.run(command, cwd=here, capture_output=True, text=True, timeout=WITHIN_S, check=False)
    assert (result.returncode, result.stderr, (here / "ran").read_text()) == (0, "", "two\n")


def numbers_of(system, name):
    return sorted(int(line) for line in system.lines_of(name) if line.isdecimal())


@pytest.mark.parametrize("moment", ["start", "work", "backoff"])
def test_ctrl_c_drains_the_stages_in_order(folder, moment):
    """In ``backoff`` the first writer takes no results, so the workers can finish only after its restart."""
    idle_once = "write: [ -e idled ] || { touch idled; exec sleep 600; }; "
    procfile = PIPELINE.replace("write: ", idle_once) if moment == "backoff" else PIPELINE
    job = [] if moment == "backoff" else ["--until", "read"]  # a job would first wait for the idle writer
    with up(folder(procfile), "--scale", "work=2", *job, COUNT="1000000") as system:
        system.expect({"start": "read.1 started", "work": r"write.1 \| 20\n", "backoff": r"work.. +\| 0\n"}[moment])
        if moment == "backoff":
            os.kill(system.pids("write.1")[0], signal.SIGKILL)
            system.expect("restarting in")
        system.interrupt()
        assert system.wait() == (1 if moment == "backoff" else 130), system.output()
        assert system.stopped() == ["read", "work", "work", "write"], system.output()
        assert numbers_of(system, "write.1") == numbers_of(system, r"work.\d"), system.output()
        assert set(numbers_of(system, "read.1")) <= set(numbers_of(system, "write.1"))


@pytest.mark.always
def test_killed_worker_comes_back_and_the_job_exits_with_1(folder):
    with up(folder(PIPELINE), "--until", "read", COUNT="200") as system:
        system.expect(r"write.1 \| 0\n")
        os.kill(system.pids("work.1")[0], signal.SIGKILL)
        assert system.wait() == 1
        assert len(system.pids("work.1")) == 2 and 199 in numbers_of(system, "write.1")
        system.expect("have failed or were killed: work.1")


@pytest.mark.parametrize(("feed", "last", "status"), [(PLAIN_FEED, 2, 0), (ASYNC_FEED, 0, 1)], ids=["read", "unread"])
def test_stop_unwinds_plain_scripts_and_reports_unread_messages(folder, feed, last, status):
    here = folder(f"feed: python feed.py\ndesk: python desk.py {last}")
    (here / "feed.py").write_text(feed, encoding="utf-8")
    (here / "desk.py").write_text(PLAIN_DESK, encoding="utf-8")
    with up(here) as system:
        system.expect("(?s)ready.*ready")
        system.interrupt()
        assert system.wait() == status, system.output()
        assert ("with 2 unread messages" in system.output()) == bool(status)
        assert "crashed" not in system.output() and "Traceback" not in system.output()
    assert [(here / name).read_text(encoding="utf-8") for name in ("fed", "seen")] == ["all", "012"[: last + 1]]


def test_bus_without_a_name_is_named_after_its_program(folder):
    long = "x" * 60
    here = folder(f"work: python named.py\nown: python named.py camera\n{long}: python named.py")
    (here / "named.py").write_text(NAMED, encoding="utf-8")
    with up(here) as system:
        assert system.wait() == 0, system.output()
        assert (system.lines_of("work.1"), system.lines_of("own.1")) == (["work.1"], ["camera"])
        assert system.lines_of(f"{long}.1")[0].startswith("client-")


def test_abandoned_messages_fail_a_job_whose_programs_exit_with_0(folder):
    here = folder("work: python gives_up.py")
    (here / "gives_up.py").write_text(GIVES_UP, encoding="utf-8")
    with up(here, "--until", "work") as system:
        assert system.wait() == 1
        assert system.lines_of("up")[-1] == "these programs have abandoned messages: work.1"
        assert "have failed" not in system.output()
