"""Subreaper: runs a command, and ends all of its descendants when the command or the caller ends, or at SIGTERM.

    python reaper.py [--foreground] PID_OF_CALLER COMMAND...

A process group is not enough: PostgreSQL, Erlang's ports and ``node --processes`` start sessions of their own. Linux
gives their orphans to this process, which signals only its own children. Other systems have only the group.
The command gets a temporary folder of its own, because a killed process does not remove its files.

The Makefile runs the tests with --foreground. The command then keeps the caller's process group and temporary folder,
so it can read the terminal and gets Ctrl-C. The reaper leaves that group, and thus survives a SIGKILL of it.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

GRACE_S = 2.0  # from SIGTERM to SIGKILL; PostgreSQL frees its shared memory in that time
END_S_MAX = 30.0
SIGNALS = {signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP}
RESTORED = (signal.SIGPIPE, signal.SIGXFSZ)  # Python ignores them, which the command must not inherit
PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36  # of linux/prctl.h


def start(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start ``command`` below a reaper, out of the reach of Ctrl-C; ``options`` are those of ``Popen``."""
    reaper = [sys.executable, "-I", "-S", __file__, str(os.getpid())]
    return subprocess.Popen([*reaper, *command], process_group=0, **options)


def end(reaper: subprocess.Popen[bytes]) -> None:
    """Return when the command and its descendants have ended.

    Raises:
        subprocess.TimeoutExpired: one of them has survived SIGKILL, as in a read from a disk that hangs.
    """
    reaper.terminate()
    reaper.wait(END_S_MAX)


def output_of(command: Sequence[str], timeout_s: float) -> str:
    """Run ``command`` to its end; return what it has printed.

    Raises:
        subprocess.SubprocessError: it failed or took too long.
    """
    with tempfile.TemporaryFile("a+", errors="replace") as output:
        reaper = start(command, stdin=subprocess.DEVNULL, stdout=output)
        try:
            code = reaper.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise subprocess.TimeoutExpired(command[0], timeout_s) from None
        finally:
            end(reaper)
        output.seek(0)
        if code != 0:
            raise subprocess.CalledProcessError(code, command[0], output.read())
        return output.read()


# --- the reaper's process


def adopt_orphans() -> None:
    """Become the parent of the descendants that lose theirs, and get SIGTERM when the caller ends."""
    libc = ctypes.CDLL(None, use_errno=True)
    for option, value in ((PR_SET_CHILD_SUBREAPER, 1), (PR_SET_PDEATHSIG, signal.SIGTERM)):
        if libc.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))) != 0:
            raise OSError(ctypes.get_errno(), f"prctl({option}) failed")


def children() -> set[int]:
    """Return the pids of the children. None of them can be reused before this process has waited for it."""
    found = set()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):  # it has ended, or is another user's
            if int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1]) == os.getpid():
                found.add(int(pid))
    return found


def wait_for(command_pid: int) -> int:
    """Return the exit code of the command, or that of a signal to end it, as a shell has them."""
    while (number := signal.sigwait(SIGNALS)) == signal.SIGCHLD:
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == command_pid:
                code = os.waitstatus_to_exitcode(ended[1])
                return code if code >= 0 else 128 - code
    return 128 + number


def end_descendants() -> None:
    """End the children, and then the orphans that they leave, until there are none."""
    kill_s, asked = time.monotonic() + GRACE_S, set[int]()
    while left := children():
        for pid in left:
            if time.monotonic() > kill_s:
                os.kill(pid, signal.SIGKILL)
            elif pid not in asked:
                os.kill(pid, signal.SIGTERM)
                os.kill(pid, signal.SIGCONT)
        time.sleep(0.01)
        asked = {pid for pid in left if os.waitpid(pid, os.WNOHANG)[0] == 0}


def main(caller_pid: int, command: list[str]) -> int:
    signal.signal(signal.SIGCHLD, lambda *_: None)  # macOS discards a signal without a handler, also a blocked one
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    if sys.platform == "linux":
        adopt_orphans()
    if os.getppid() != caller_pid:
        return 1
    # The folder's path must be short, because sockets lie in it. The TMPDIR of macOS has about 50 bytes.
    parent = "/tmp" if sys.platform == "darwin" else None
    with tempfile.TemporaryDirectory(prefix="", dir=parent, ignore_cleanup_errors=True) as folder:
        os.chmod(folder, 0o711)  # PostgreSQL runs as another user
        environment = {**os.environ, "TMPDIR": folder}
        try:
            pid = os.posix_spawnp(command[0], command, environment, setpgroup=0, setsigmask=(), setsigdef=RESTORED)
        except OSError as problem:
            print(problem, file=sys.stderr)
            return 127
        try:
            return wait_for(pid)
        finally:
            if sys.platform == "linux":
                end_descendants()
            else:
                with contextlib.suppress(ProcessLookupError, PermissionError):  # the group is empty, or only zombies
                    os.killpg(pid, signal.SIGKILL)


def main_in_foreground(caller_pid: int, command: list[str]) -> int:
    if sys.platform != "linux":
        os.execvp(command[0], command)  # the group is the caller's, so there is nothing that we may end
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    adopt_orphans()
    if os.getppid() != caller_pid:
        return 1
    pid = os.posix_spawnp(command[0], command, os.environ, setsigmask=(), setsigdef=RESTORED)
    try:
        os.setpgid(0, 0)
        return wait_for(pid)
    finally:
        end_descendants()


if __name__ == "__main__":
    if sys.argv[1] == "--foreground":
        sys.exit(main_in_foreground(int(sys.argv[2]), sys.argv[3:]))
    sys.exit(main(int(sys.argv[1]), sys.argv[2:]))
