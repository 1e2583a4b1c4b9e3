"""Emulation of macOS: runs a command, and all that it starts, without what Linux has beyond a Mac.

    python .ci/ports/like_macos.py COMMAND...

    namespaces              no /proc, /sys or /dev/shm; no address but 127.0.0.1 and ::1; a /tmp of its own
    limits, environment     256 descriptors; a TMPDIR as long as a Mac's; an empty HOME; no XDG_RUNTIME_DIR
    site/sitecustomize.py   in each Python: no epoll, memfd, eventfd or uvloop; spawn; darwin as ``sys.platform``

It needs no root, only user namespaces. The kernel is still Linux, and libzmq still uses its epoll and eventfd.
test_like_macos.py shows that each restriction is in effect.
"""

import ctypes
import errno
import fcntl
import os
import resource
import socket
import struct
import sys
from pathlib import Path

DESCRIPTORS_MAX = 256  # on a Mac only the soft limit, which a program could raise
TMPDIR = "/tmp/folders/zz/zyxvpxvq6csfxvn_n0000000000000/T/"  # on a Mac in /var, which links to /private/var
HOME = "/tmp/home"
SITE = Path(__file__).resolve().with_name("site")
FORBIDDEN = (errno.EPERM, errno.EACCES, errno.ENOSPC)  # by seccomp, by AppArmor, and by user.max_user_namespaces=0

# Source: linux/sched.h, linux/mount.h, linux/sockios.h and linux/if.h
CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWNET = 0x20000, 0x10000000, 0x40000000
MS_RDONLY, MS_BIND, MS_REC = 0x1, 0x1000, 0x4000
SIOCSIFFLAGS, SIOCSIFNETMASK, IFF_UP = 0x8914, 0x891C, 0x1

libc = ctypes.CDLL(None, use_errno=True)


def check(result: int, action: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), f"{action}: {os.strerror(ctypes.get_errno())}")


def mount(source: str, target: str, flags: int = 0) -> None:
    """Mount an empty file system, or with ``MS_BIND`` the folder ``source``."""
    result = libc.mount(os.fsencode(source), os.fsencode(target), b"tmpfs", ctypes.c_ulong(flags), None)
    check(result, f"mount {target}")


def enter_namespaces() -> None:
    """Get mounts and a network that only this process and its children see. The user stays the same."""
    user, group = os.geteuid(), os.getegid()
    check(libc.unshare(CLONE_NEWUSER | CLONE_NEWNS | CLONE_NEWNET), "unshare")
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
    Path("/proc/self/gid_map").write_text(f"{group} {group} 1")


def start_loopback() -> None:
    """Start the loopback interface with 127.0.0.1 alone, instead of all of 127.0.0.0/8."""
    netmask = struct.pack("H2x4s", socket.AF_INET, socket.inet_aton("255.255.255.255"))
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16s24s", b"lo", struct.pack("H", IFF_UP)))
        fcntl.ioctl(control, SIOCSIFNETMASK, struct.pack("16s24s", b"lo", netmask))


def replace_tmp() -> None:
    """Mount a new /tmp, where nodes meet no others of this machine. A checkout or a Python in /tmp stays visible."""
    needed = (Path(path).resolve() for path in (SITE, os.getcwd(), sys.prefix, sys.base_prefix, *sys.path))
    names = {path.parts[2] for path in needed if Path("/tmp") in path.parents and path.exists()}
    earlier = os.open("/tmp", os.O_PATH)
    mount("tmpfs", "/tmp")
    for name in names:
        os.mkdir(f"/tmp/{name}")
        mount(f"/proc/self/fd/{earlier}/{name}", f"/tmp/{name}", MS_BIND | MS_REC)
    os.makedirs("/tmp/private/folders")
    os.symlink("private/folders", "/tmp/folders")
    os.makedirs(TMPDIR)
    os.makedirs(HOME)


def environment() -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("XDG_", "ZMQCLUSTER_"))}
    path = os.pathsep.join(filter(None, [str(SITE), os.environ.get("PYTHONPATH")]))
    return {**kept, "TMPDIR": TMPDIR, "HOME": HOME, "PYTHONPATH": path}


def main(command: list[str]) -> None:
    try:
        enter_namespaces()
        start_loopback()
        replace_tmp()
        for folder in "/proc", "/sys", "/dev/shm":
            mount("tmpfs", folder, MS_RDONLY)
    except OSError as error:
        advice = "On Ubuntu, allow them with: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0"
        problem = f"The emulation of macOS needs user namespaces, and cannot use them here: {error}"
        print(problem, advice, sep="\n", file=sys.stderr)
        sys.exit(os.EX_UNAVAILABLE if error.errno in FORBIDDEN else 1)
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS_MAX, DESCRIPTORS_MAX))
    os.execvpe(command[0], command, environment())


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit("usage: like_macos.py COMMAND...")
    main(sys.argv[1:])
