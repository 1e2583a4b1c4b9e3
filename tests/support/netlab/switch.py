"""Ethernet switch of a lab: an OS process that forwards frames between the tap devices of the hosts.

    tap of a ──frame──> host of the MAC ──> Wire a->b: delays ──> Port of b: rate ──> now, or on the heap ──> tap of b
    lab ──one JSON line──> command         switch ──one JSON line──> result

Started by ``lab``: ``python -m tests.support.netlab.switch <control fd> <seed> <namespace> ...``
"""

from __future__ import annotations

import contextlib
import heapq
import json
import os
import select
import socket
import sys
import time
from typing import Any

from tests.support.netlab.namespaces import open_tap
from tests.support.netlab.packets import Flows, parse
from tests.support.netlab.wire import Port, Wire, WireFaults

BURST_FRAMES_MAX = 64  # read from one host before the next
FRAME_BYTES_MAX = 65_536
BROADCAST = 1  # this bit is set in broadcast and multicast addresses
MULTICAST = (0x01, 0x33)  # the first byte of multicast addresses of IPv4 and IPv6


class Switch:
    """Forwards frames until its control socket is closed."""

    def __init__(self, control: socket.socket, seed: str, namespaces: list[str]) -> None:
        self._control = control
        self._input = b""
        self._taps = [open_tap(name) for name in namespaces]
        hosts = range(len(namespaces))
        self._wires = {(a, b): Wire(f"{seed} {a} {b}") for a in hosts for b in hosts if a != b}
        self._ports = [Port() for _ in hosts]
        self._macs: dict[bytes, int] = {}
        self._hosts_of: dict[bytes, int] = {}  # by IPv4 address
        self._flows = Flows()
        self._delayed: list[tuple[float, int, int, bytes]] = []  # heap of due time, number, host, frame
        self._number = 0
        self._drops_multicast = False

    def run(self) -> None:
        poller = select.epoll()
        host_of = {fd: host for host, fd in enumerate(self._taps)}
        for fd in (*host_of, self._control.fileno()):
            poller.register(fd, select.EPOLLIN)
        while True:
            wait_s = max(0.0, self._delayed[0][0] - time.monotonic()) if self._delayed else -1
            for fd, _ in poller.poll(wait_s):
                if fd in host_of:
                    self._read(host_of[fd])
                elif not self._read_commands():
                    return
            self._deliver_delayed()

    # --- frames

    def _read(self, host: int) -> None:
        with contextlib.suppress(BlockingIOError):
            for _ in range(BURST_FRAMES_MAX):
                frame = os.read(self._taps[host], FRAME_BYTES_MAX)
                if self._ports[host].is_up:
                    self._forward(host, frame)

    def _forward(self, source: int, frame: bytes) -> None:
        self._macs[frame[6:12]] = source
        segment = parse(frame)
        if segment is not None:
            self._hosts_of[segment.flow.source] = source
            if answer := self._flows.on_segment(segment):
                self._write(source, answer)
                return
        if self._drops_multicast and frame[0] in MULTICAST:
            return
        target = None if frame[0] & BROADCAST else self._macs.get(frame[:6])
        for host in range(len(self._taps)) if target is None else (target,):
            if host != source:
                self._send(source, host, frame)

    def _send(self, source: int, target: int, frame: bytes) -> None:
        now_s = time.monotonic()
        for delay_s in self._wires[source, target].delays_s(len(frame)):
            due_s = self._ports[target].transmitted_s(len(frame), now_s + delay_s)
            if due_s is None:
                continue
            if due_s <= now_s:
                self._write(target, frame)
            else:
                self._number += 1
                heapq.heappush(self._delayed, (due_s, self._number, target, frame))

    def _deliver_delayed(self) -> None:
        now_s = time.monotonic()
        while self._delayed and self._delayed[0][0] <= now_s:
            _, _, host, frame = heapq.heappop(self._delayed)
            self._write(host, frame)

    def _write(self, host: int, frame: bytes) -> None:
        if self._ports[host].is_up:
            with contextlib.suppress(OSError):  # its interface is down, or its queue full
                os.write(self._taps[host], frame)

    # --- commands of the lab

    def _read_commands(self) -> bool:
        """Run the received commands; return False when the lab has closed the socket."""
        received = self._control.recv(65_536)
        *lines, self._input = (self._input + received).split(b"\n")
        for line in lines:
            result = self._run_command(**json.loads(line))
            self._control.sendall(json.dumps(result).encode() + b"\n")
        return bool(received)

    def _run_command(self, command: str, **fields: Any) -> Any:
        return getattr(self, f"_command_{command}")(**fields)

    def _command_faults(self, pairs: list[list[int]], **faults: Any) -> None:
        for a, b in pairs:
            for name, value in faults.items():
                setattr(self._wires[a, b].faults, name, value)

    def _command_heal(self) -> None:
        for wire in self._wires.values():
            wire.faults = WireFaults()
        self._drops_multicast = False

    def _command_drop_multicast(self) -> None:
        self._drops_multicast = True

    def _command_port(self, host: int, is_up: bool) -> None:
        self._ports[host].is_up = is_up

    def _command_rate(self, host: int, mbit_s: float | None) -> None:
        self._ports[host].mbit_s = mbit_s

    def _command_reset(self, pairs: list[list[str]]) -> int:
        resets = [each for a, b in pairs for each in self._flows.reset(socket.inet_aton(a), socket.inet_aton(b))]
        for address, frame in resets:
            self._write(self._hosts_of[address], frame)
        return len(resets) // 2

    def _command_counts(self) -> list[tuple[int, int, int, int]]:
        return [(a, b, wire.sent_count, wire.lost_count) for (a, b), wire in self._wires.items()]


if __name__ == "__main__":
    Switch(socket.socket(fileno=int(sys.argv[1])), sys.argv[2], sys.argv[3:]).run()
