"""OS processes, as ``/proc`` shows them, and the cores that this one may use."""

from __future__ import annotations

import os
from pathlib import Path

from zmqcluster.support.system.clocks import lease_clock_ms

__all__ = [
    "BOOT_ID", "PID_NAMESPACE", "ProcessStatus", "core_wait_s", "process_status", "program_name", "usable_cores_count",
]

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")  # its text differs between hosts
PID_NAMESPACE = Path("/proc/self/ns/pid")  # its inode differs between containers
FORKED_WITHOUT_EXEC = 0x40  # PF_FORKNOEXEC among the flags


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


def core_wait_s(native_id: int) -> float:
    """Return how long a thread of this process has waited for a core since its start; 0 if the system does not tell."""
    try:
        with open(f"/proc/self/task/{native_id}/schedstat", "rb", buffering=0) as file:
            return int(file.read(128).split()[1]) / 1e9
    except (OSError, IndexError, ValueError):
        return 0.0


def usable_cores_count() -> int:
    affinity = getattr(os, "sched_getaffinity", None)
    return len(affinity(0)) if affinity else os.cpu_count() or 1
