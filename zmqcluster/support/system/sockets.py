"""Sockets: the options that only some systems have, what a refused connection proves, and who listens on this host."""

import errno
import os
import socket
import struct
import sys
from pathlib import Path
lazy import ctypes  # slow to import, and a client has no port

IS_LINUX = sys.platform == "linux"
SOCKET_PATH_BYTES_MAX = 107 if IS_LINUX else 103  # sun_path, without the zero at its end
SEND_FLAGS: int = getattr(socket, "MSG_NOSIGNAL", 0)  # many scripts restore the default of SIGPIPE, which ends them

TCP_INFO: int | None = getattr(socket, "TCP_INFO", None) if IS_LINUX else None  # other systems have another layout
TCP_INFO_BYTES = 136
ACKNOWLEDGED, RECEIVED = 120, 128  # offsets of tcpi_bytes_acked and tcpi_bytes_received. Source: linux/tcp.h, since 4.1
COUNT = struct.Struct("=Q")

TCP_THIN_LINEAR_TIMEOUTS = 16
TCP_RTO_MAX_MS = 44  # since Linux 6.15
RTO_MS_MAX = 1_000  # the lowest that the kernel accepts

SOCKETS = Path("/proc/net/unix")  # Source: proc_net(5)
LISTENING = b" 00010000 "  # in the column of flags
PATH_COLUMN = 7

CAN_CHOOSE_LISTENER = IS_LINUX
SO_ATTACH_REUSEPORT_CBPF = 51
BPF_RETURN = 0x06  # BPF_RET | BPF_K. Source: linux/bpf_common.h
BPF_INSTRUCTION = struct.Struct("=HBBI")  # code, two jumps, constant
BPF_PROGRAM = struct.Struct("@HP")  # count of instructions, their address


def has_no_listener(address: str | tuple[str, int], error_number: int) -> bool:
    """Return whether a ``connect`` that has failed with ``error_number`` proves that no process listens there.

    The owner of a Unix socket removes its file at a graceful shutdown. After a kill the file stays, and refuses. On
    macOS and BSD, so does a listener whose backlog is full. A datagram socket tells the two apart: while a stream
    socket is bound to the file, its ``connect`` fails with EPROTOTYPE, before the kernel looks at the backlog.
    """
    if error_number == errno.ECONNREFUSED and isinstance(address, str):
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
                error_number = probe.connect_ex(address)
        except OSError:  # no descriptors left, so nothing is known
            return False
    return error_number in (errno.ECONNREFUSED, errno.ENOENT)


def byte_counts(connection: socket.socket) -> tuple[int, int | None]:
    """Return the bytes that a TCP connection has received, and that its peer has acknowledged; else 0 and None."""
    if TCP_INFO is None:
        return 0, None
    info = connection.getsockopt(socket.IPPROTO_TCP, TCP_INFO, TCP_INFO_BYTES)
    if len(info) < TCP_INFO_BYTES:
        return 0, None
    return COUNT.unpack_from(info, RECEIVED)[0], COUNT.unpack_from(info, ACKNOWLEDGED)[0]


def retransmit_evenly(connection: socket.socket) -> None:
    """Turn off the exponential backoff while few packets are in flight, where the system can. Raises OSError."""
    if IS_LINUX:
        connection.setsockopt(socket.IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS, 1)
        connection.setsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS, RTO_MS_MAX)


def set_keepalive_times(connection: socket.socket, *, idle_s: int, interval_s: int, probes_count: int) -> None:
    """Set those that the system has. TCP_KEEPALIVE is the name of TCP_KEEPIDLE on macOS."""
    times = {"TCP_KEEPIDLE": idle_s, "TCP_KEEPALIVE": idle_s, "TCP_KEEPINTVL": interval_s, "TCP_KEEPCNT": probes_count}
    for name, value in times.items():
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def share_udp_port(unbound: socket.socket) -> None:
    """Let other programs of this host bind the same port, and hear the same multicasts."""
    unbound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if not IS_LINUX:
        unbound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)


def choose_listener(member: socket.socket, index: int) -> None:
    """Give all new connections of ``member``'s SO_REUSEPORT group to the member that joined it as number ``index``."""
    instruction = ctypes.create_string_buffer(BPF_INSTRUCTION.pack(BPF_RETURN, 0, 0, index))
    program = BPF_PROGRAM.pack(1, ctypes.addressof(instruction))
    member.setsockopt(socket.SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, program)


def listening_paths() -> list[str]:
    """Return the path of each listening Unix socket, even of a removed file. The list is empty except on Linux."""
    try:
        lines = SOCKETS.read_bytes().splitlines()
    except OSError:
        return []
    rows = (line.split(maxsplit=PATH_COLUMN) for line in lines if LISTENING in line)
    return [os.fsdecode(row[PATH_COLUMN]) for row in rows if len(row) > PATH_COLUMN]
