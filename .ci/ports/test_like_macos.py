"""Each restriction of like_macos.py is in effect in a child process. Outside the emulation, these tests fail."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.program

# A program that runs on Linux, and a part of the error that it ends with in the emulation.
REFUSED = {
    "epoll": ("import selectors; selectors.EpollSelector()", "no attribute 'EpollSelector'"),
    "memfd": ("import os; os.memfd_create('a')", "no attribute 'memfd_create'"),
    "eventfd": ("import os; os.eventfd(0)", "no attribute 'eventfd'"),
    "options of sockets": ("import socket; socket.SO_PEERCRED", "no attribute 'SO_PEERCRED'"),
    "uvloop": ("import uvloop", "import of uvloop halted"),
    "/proc": ("import os; os.stat('/proc/self')", "FileNotFoundError"),
    "/dev/shm": ("import tempfile; tempfile.TemporaryFile(dir='/dev/shm')", "Read-only file system"),
    "127.0.0.2": ("import socket; socket.create_server(('127.0.0.2', 0))", "Cannot assign requested address"),
    "descriptors": ("import os; [os.dup(1) for _ in range(256)]", "Too many open files"),
}
# A program, and what it prints in the emulation.
PRINTED = {
    "spawn": ("import multiprocessing; print(multiprocessing.get_start_method())", "spawn"),
    "long TMPDIR": ("import os, tempfile; print(len(os.path.realpath(tempfile.gettempdir())))", "56"),
    "darwin": ("import sys; __name__ = 'zmqcluster.support.system'; print(sys.platform)", "darwin"),
}


def run(program: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=600)


@pytest.mark.parametrize(("program", "error"), REFUSED.values(), ids=REFUSED)
def test_child_lacks(program: str, error: str) -> None:
    assert error in run(program).stderr


@pytest.mark.parametrize(("program", "output"), PRINTED.values(), ids=PRINTED)
def test_child_has(program: str, output: str) -> None:
    ran = run(program)
    assert (ran.stdout.strip(), ran.stderr) == (output, "")
