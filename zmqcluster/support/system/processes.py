"""OS processes, as ``/proc`` shows them, and the cores that this one may use."""

import os
from contextlib import suppress
from functools import cache
from math import inf
from pathlib import Path

from zmqcluster.support.system.clocks import lease_clock_ms

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")  # its text differs between hosts
PID_NAMESPACE = Path("/proc/self/ns/pid")  # its inode differs between containers
FORKED_WITHOUT_EXEC = 0x40  # PF_FORKNOEXEC among the flags
LOADAVG = Path("/proc/loadavg")
OWN_CGROUPS = Path("/proc/self/cgroup")
CGROUP_MOUNT = Path("/sys/fs/cgroup")
OVERLOAD_THREADS = 16  # for each core. A thread that computes then waits for a tenth of a second at a time


class ProcessStatus:
    """The content of ``/proc/PID/stat``. Source: proc_pid_stat(5)."""

    def __init__(self, content: bytes) -> None:
        fields = content.rpartition(b")")[2].split()  # from the third on: the second is a name, which may have spaces
        self.is_zombie = fields[0] == b"Z"
        self.is_stopped = fields[0] in (b"T", b"t")  # by a signal, or by a debugger
        self.is_forked = bool(int(fields[6]) & FORKED_WITHOUT_EXEC)
        self.age_s = lease_clock_ms() / 1000 - int(fields[19]) / os.sysconf("SC_CLK_TCK")  # both count from the boot


def program_name(pid: int) -> str | None:
    """Return the name of the program that a process runs; None if it has ended, or the system does not tell."""
    try:
        return Path(f"/proc/{pid}/comm").read_text(errors="replace").strip()
    except OSError:
        return None


def process_status(pid: int | None = None) -> ProcessStatus | None:
    """Return the status of a process, by default of this one; None if it has ended, or the system does not tell."""
    try:
        return ProcessStatus(Path(f"/proc/{pid or 'self'}/stat").read_bytes())
    except (OSError, IndexError, ValueError):
        return None


@cache
def pid_space() -> str:
    """Return a text that is equal in two processes only if a process id means the same in both."""
    try:
        return f"{BOOT_ID.read_text().strip()}:{PID_NAMESPACE.stat().st_ino}"
    except OSError:
        return os.uname().nodename


def has_ended(pid: int) -> bool:
    """Return whether it is certain that a process no longer runs."""
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, ProcessLookupError)
    status = process_status(pid)
    return status is not None and status.is_zombie


def is_host_overloaded() -> bool:
    """Return whether many threads of the host wait for each core at this moment; False if the system does not tell."""
    try:
        runnable_count = int(LOADAVG.read_bytes().split()[3].partition(b"/")[0])  # see proc_loadavg(5)
    except (OSError, IndexError, ValueError):
        return False
    return runnable_count >= OVERLOAD_THREADS * (os.cpu_count() or 1)


def usable_cores_count() -> int:
    affinity = getattr(os, "sched_getaffinity", None)
    return len(affinity(0)) if affinity else os.cpu_count() or 1


@cache
def has_cpu_quota() -> bool:
    """Return whether a control group grants this process less CPU time than its cores have. Source: cgroups(7)."""
    try:
        groups = [line.split(":", 2) for line in OWN_CGROUPS.read_text(errors="replace").splitlines()]
    except OSError:
        return False
    paths = [Path(path.lstrip("/")) for _, controllers, path in groups if {"", "cpu"} & set(controllers.split(","))]
    return any(_quota_cores(group) < usable_cores_count() for path in paths for group in (path, *path.parents))


def _quota_cores(group: Path) -> float:
    """Return the quota of one control group, of version 2 or 1. In a container, only the root group may be visible."""
    version_1 = CGROUP_MOUNT / "cpu" / group
    version_2 = CGROUP_MOUNT / group
    for files in ([version_2 / "cpu.max"], [version_1 / "cpu.cfs_quota_us", version_1 / "cpu.cfs_period_us"]):
        with suppress(OSError):
            quota_us, period_us = " ".join(file.read_text() for file in files).split()
            return int(quota_us) / int(period_us) if quota_us.isdigit() else inf
    return inf
