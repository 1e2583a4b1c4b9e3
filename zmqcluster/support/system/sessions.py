"""The session of one program: all its processes, and the order in which they get SIGTERM.

    bash ── timeout ── python ── a pool of processes        cd backend && timeout 600 python work.py | gzip >out.gz
      └──── gzip

1. First come the *users* of the package: the topmost processes that have imported zmqcluster. A user's parent takes its
   place if both run the same executable, because a web server stops its workers through its master. Wrappers such as
   ``timeout`` are skipped, so they pass on the exit code, and send no second signal.
2. When those have ended, each other process gets SIGTERM once its parent has ended. A program may need its children
   in order to stop gracefully.
3. A *filter*, whose input is a pipe, gets no SIGTERM. The end of its input stops the filter. A user counts as a
   filter only if another user does not, because nothing would stop ``tail -f log | python work.py`` otherwise.

No process gets SIGTERM twice, because many programs abandon their work at the second signal.

This file also runs as the script of the launcher's ``Guardian``, so it imports only the standard library.
"""

import json
import os
import select
import shutil
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

POLL_S = 0.05


class SessionMember(NamedTuple):
    parent: int
    executable: str
    reads_pipe: bool  # other than the launcher's own input


class SessionStop:
    """``leader`` is the main process. ``shell`` is the path of a shell that waits for its commands after SIGTERM."""

    def __init__(
        self,
        leader: int,
        shell: str | None,
        importers: Sequence[int] = (),
        users: list[int] | None = None,
        signalled: Sequence[int] = (),
    ) -> None:
        self.leader = leader
        self._shell = shell
        self._importers = list(importers)
        self._users = users  # None until the stop has begun
        self._signalled = list(signalled)

    def state(self) -> list[object]:
        """Return the arguments with which the guardian continues this stop."""
        return [self.leader, self._shell, self._importers, self._users, self._signalled]

    def add_importer(self, pid: int) -> None:
        """A process has imported zmqcluster."""
        self._importers = [each for each in (*self._importers, pid) if _session_of(each) == self.leader]

    def take_due(self, members: Mapping[int, SessionMember]) -> list[int]:
        """Return the processes that get SIGTERM now."""
        if self._users is None:
            users = {_master_of(pid, members) for pid in self._importers if pid in members}
            topmost = [pid for pid in sorted(users) if users.isdisjoint(_ancestors_of(pid, members))]
            self._users = [pid for pid in topmost if not members[pid].reads_pipe] or topmost
        is_shell = self.leader in members and members[self.leader].executable == self._shell  # unlike after ``exec``
        shell = [self.leader] if is_shell else []
        due = [pid for pid in self._users if pid in members] or [
            pid
            for pid, member in members.items()
            if (member.parent in shell or member.parent not in members) and not member.reads_pipe
        ]
        due = [pid for pid in dict.fromkeys([*shell, *due]) if pid not in self._signalled]
        self._signalled += due
        return due

    def terminate(self, members: Mapping[int, SessionMember]) -> bool:
        """Take the next step of the stop, and return whether it has signalled a process."""
        due = self.take_due(members)
        for pid in due:
            _send(pid, signal.SIGTERM)
        for pid in members if due else ():
            _send(pid, signal.SIGCONT)  # a suspended process would not act on SIGTERM
        return bool(due)

    def kill(self) -> None:
        """A signal to a process group also reaches a process that is just being forked."""
        groups = {self.leader}
        for pid in members_of([self.leader])[self.leader]:
            with suppress(ProcessLookupError):
                groups.add(os.getpgid(pid))
        for group in groups:
            _send(-group, signal.SIGKILL)


def _ancestors_of(pid: int, members: Mapping[int, SessionMember]) -> Iterator[int]:
    while (pid := members[pid].parent) in members:
        yield pid


def _master_of(pid: int, members: Mapping[int, SessionMember]) -> int:
    for ancestor in _ancestors_of(pid, members):
        if members[ancestor].executable != members[pid].executable:
            break
        pid = ancestor
    return pid


def _send(target: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):  # macOS raises the second for a group of zombies
        os.kill(target, number)


# --- the table of processes


def members_of(leaders: Collection[int]) -> dict[int, dict[int, SessionMember]]:
    """Return the processes of each of these sessions, by pid.

    Zombies are left out: an orphan stays one for good in a container whose first process does not reap it.
    """
    sessions: dict[int, dict[int, SessionMember]] = {leader: {} for leader in leaders}
    for leader, pid, member in _from_proc(leaders) if sys.platform == "linux" else _from_ps(leaders):
        sessions[leader][pid] = member
    return sessions


def _session_of(pid: int) -> int:
    with suppress(ProcessLookupError, PermissionError):
        return os.getsid(pid)
    return 0


def _from_proc(leaders: Collection[int]) -> Iterator[tuple[int, int, SessionMember]]:
    """Source: proc_pid_stat(5)."""
    for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
        if (leader := _session_of(pid)) not in leaders:
            continue
        try:
            with open(f"/proc/{pid}/stat", "rb") as file:
                state, parent = file.read().rpartition(b")")[2].split()[:2]
        except FileNotFoundError, ProcessLookupError:
            continue
        executable, reads_pipe = "", False
        with suppress(OSError):  # it has closed its input, or belongs to another user
            executable = os.readlink(f"/proc/{pid}/exe")
            source = os.stat(f"/proc/{pid}/fd/0")
            reads_pipe = stat.S_ISFIFO(source.st_mode) and not os.path.samestat(source, os.fstat(0))
        if state != b"Z":
            yield leader, pid, SessionMember(int(parent), executable, reads_pipe and pid != leader)


def _from_ps(leaders: Collection[int]) -> Iterator[tuple[int, int, SessionMember]]:
    """Without ``/proc``, as on macOS."""
    rows = [line.split(maxsplit=3) for line in _output_of("ps", "-A", "-o", "pid=,ppid=,stat=,comm=")]
    sessions = {row[0]: leader for row in rows if (leader := _session_of(int(row[0]))) in leaders and "Z" not in row[2]}
    if not sessions:
        return
    fields = _output_of("lsof", "-a", "-d", "0", "-F", "pt", "-p", ",".join(sessions))
    readers, pid = set(), ""
    for field in fields:
        if field.startswith("p"):
            pid = field[1:]
        elif field in ("tPIPE", "tFIFO") and int(pid) not in leaders:
            readers.add(pid)
    for pid, parent, _, *command in rows:
        if pid in sessions:
            executable = os.path.realpath("".join(command))
            yield sessions[pid], int(pid), SessionMember(int(parent), executable, pid in readers)


def _output_of(*command: str) -> list[str]:
    """``lsof`` exits with 1 if one of the processes has ended. The terminal's Ctrl-C must not reach either command."""
    ran = subprocess.run(command, capture_output=True, errors="replace", start_new_session=True, check=False)
    return ran.stdout.splitlines()


# --- the guardian's script


def _guard(grace_s: float, channel: str) -> None:
    states = dict(map(json.loads, sys.stdin.buffer))
    stops = {name: SessionStop(*state) for name, state in states.items() if state is not None}
    with suppress(FileNotFoundError), open(channel, errors="replace") as file:  # the launcher may not have read all
        for name, *report in map(str.split, file):
            if name in stops and len(report) == 2 and report[0] == "imported":  # see support/up_channel.py
                stops[name].add_importer(int(report[1]))
    with suppress(OSError):  # the terminal may be gone too
        for name in stops:
            if select.select([], [2], [], 0)[1]:  # a full pipe must not hold up the guardian
                os.write(2, f"{name}: the parent process is gone, so the program is stopped\n".encode())
    _end_sessions(list(stops.values()), time.monotonic() + grace_s)
    if channel:
        shutil.rmtree(os.path.dirname(channel), ignore_errors=True)


def _end_sessions(stops: list[SessionStop], deadline_s: float) -> None:
    while stops:
        sessions = members_of({each.leader for each in stops})
        stops = [each for each in stops if sessions[each.leader]]
        for each in stops:
            each.terminate(sessions[each.leader])
        if time.monotonic() >= deadline_s:
            break
        time.sleep(POLL_S)
    for each in stops:
        each.kill()


if __name__ == "__main__":
    _guard(float(sys.argv[1]), sys.argv[2])
