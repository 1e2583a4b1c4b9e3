"""Network namespaces: created and removed with iproute2, and entered by a thread."""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import re
import shutil
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

CLONE_NEWNET, CLONE_NEWNS = 0x40000000, 0x00020000
MS_BIND, MS_REC, MS_PRIVATE = 0x1000, 0x4000, 0x40000
TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
TUN = "/dev/net/tun"

_libc = ctypes.CDLL(None, use_errno=True)


def run_command(*words: str, text: str | None = None) -> str:
    """Run a command and return its output.

    Raises:
        RuntimeError: the command failed; the message is its error output.
    """
    ran = subprocess.run(words, capture_output=True, text=True, input=text)
    if ran.returncode:
        raise RuntimeError(f"{' '.join(words)}: {ran.stderr.strip() or ran.stdout.strip() or ran.returncode}")
    return ran.stdout


def missing_requirement() -> str | None:
    """Return why no lab can run on this machine, for pytest.skip; None: it can."""
    if not sys.platform.startswith("linux"):
        return "network namespaces need Linux"
    if os.geteuid() != 0:
        return "network namespaces need root"
    if shutil.which("ip") is None:
        return "iproute2 is not installed"
    if not os.path.exists(TUN):
        return f"{TUN} is missing"
    name = f"zcprobe{os.getpid()}"
    try:
        add(name)
        run_command("ip", "netns", "exec", name, "mount", "-t", "tmpfs", "tmpfs", "/tmp")
        os.close(open_tap(name))
    except (RuntimeError, OSError) as problem:
        return str(problem)
    finally:
        remove(name)
    return None


def add(name: str) -> None:
    run_command("ip", "netns", "add", name)


def remove(name: str) -> None:
    """Remove the namespace if it exists."""
    with contextlib.suppress(RuntimeError):
        run_command("ip", "netns", "del", name)


def remove_stale(pattern: str) -> None:
    """Remove the namespaces of processes that have ended; ``pattern`` matches names, with the pid as its group."""
    for line in run_command("ip", "netns", "list").splitlines():
        name = line.split()[0]
        if (found := re.fullmatch(pattern, name)) and not Path("/proc", found[1]).exists():
            remove(name)


@contextlib.contextmanager
def inside(name: str) -> Iterator[None]:
    """Switch this thread to the namespace; sockets and devices opened meanwhile stay in it."""
    here = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    there = os.open(Path("/run/netns", name), os.O_RDONLY)
    try:
        _enter(there)
        yield
    finally:
        _enter(here)
        os.close(here)
        os.close(there)


def _enter(fd: int) -> None:
    if _libc.setns(fd, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")


def enter_host(name: str, run_dir: Path, hosts_file: Path | None = None) -> None:
    """Move this process to the namespace for good, with a run directory, and a hosts file, that others do not see."""
    with Path("/run/netns", name).open() as namespace:
        _enter(namespace.fileno())
    if _libc.unshare(CLONE_NEWNS):
        raise OSError(ctypes.get_errno(), "unshare")
    _mount("none", "/", flags=MS_REC | MS_PRIVATE)
    _mount("tmpfs", run_dir, kind="tmpfs", options="mode=700")
    if hosts_file is not None:
        _mount(hosts_file, "/etc/hosts", flags=MS_BIND)


def _mount(source: str | Path, target: str | Path, *, kind: str = "", flags: int = 0, options: str = "") -> None:
    words = [str(each).encode() for each in (source, target, kind)]
    if _libc.mount(*words, ctypes.c_ulong(flags), options.encode()):
        raise OSError(ctypes.get_errno(), f"mount {source} at {target}")


def open_tap(name: str) -> int:
    """Create the tap device eth0 in the namespace; return the descriptor of the switch's end."""
    with inside(name):
        fd = os.open(TUN, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        fcntl.ioctl(fd, TUNSETIFF, struct.pack("16sH22x", b"eth0", IFF_TAP | IFF_NO_PI))
    return fd
