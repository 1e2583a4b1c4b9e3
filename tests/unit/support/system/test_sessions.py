"""The order in which the processes of a program get SIGTERM, and the two ways to list them."""

import shutil
import subprocess
import sys

import pytest

from zmqcluster.support.system import sessions
from zmqcluster.support.system.sessions import SessionMember, SessionStop


def table(tree):
    """Each line is a process, indented below its parent. Its pid is its number, and ``|`` says that it reads a pipe."""
    members, parents = {}, {-1: 0}
    for pid, line in enumerate(tree.split("/"), 1):
        depth = len(line) - len(line.lstrip())
        members[pid], parents[depth] = SessionMember(parents[depth - 1], line.strip(" |"), "|" in line), pid
    return members


@pytest.mark.parametrize(
    ("tree", "is_shell", "importers", "steps"),
    [
        ("python/ python/ python", False, [], [[1], [2, 3]]),
        ("bash/ python/  python/ |gzip", True, [2, 3], [[1, 2], [3]]),
        ("bash/ timeout/  python/   python", True, [3], [[1, 3], [2, 4]]),
        ("uv/ python/  python/  python", False, [3, 4], [[2], [1, 3, 4]]),  # only the workers of a web server import it
        ("bash/ tail/ |python/ |sort", True, [3], [[1, 3], [2]]),
        ("bash/ python/ |python", True, [2, 3], [[1, 2]]),
        ("npm/ sh/  node", False, [], [[1], [2], [3]]),
        ("bash/ bash/  server/  |sort", True, [], [[1, 2], [3]]),
    ],
)
def test_each_step_follows_the_end_of_the_processes_before_it(tree, is_shell, importers, steps):
    members, stop, taken = table(tree), SessionStop(1, "bash", importers), []
    while due := stop.take_due(members):
        taken.append(due)
        stop = SessionStop(*stop.state())  # the guardian can take over at any step
        assert stop.take_due(members) == []
        members = {pid: member for pid, member in members.items() if pid not in due or (is_shell and pid == 1)}
    assert taken == steps


@pytest.mark.parametrize("platform", ["linux", "darwin"])
def test_members_of_a_real_session(monkeypatch, platform):
    if (sys.platform != "linux" and platform == "linux") or (platform == "darwin" and not shutil.which("lsof")):
        pytest.skip("this machine lacks /proc or lsof")
    monkeypatch.setattr(sys, "platform", platform)
    command = ["sh", "-c", "{ echo; exec sleep 600; } | { read line; echo; read line; }"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, start_new_session=True) as shell:
        try:
            shell.stdout.readline()
            members = sessions.members_of([shell.pid])[shell.pid]
        finally:
            SessionStop(shell.pid, None).kill()
    children = sorted((each.parent, each.reads_pipe) for pid, each in members.items() if pid != shell.pid)
    assert children == [(shell.pid, False), (shell.pid, True)] and members[shell.pid].executable.endswith("sh")
