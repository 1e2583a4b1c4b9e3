"""Network lab: hosts on a switch, processes on the hosts, and faults between them; see the package."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from types import TracebackType
from typing import Any

from tests.support.netlab import namespaces
from tests.support.netlab.namespaces import run_command
from tests.support.node_process import ROOT, NodeProcess

LETTERS = "abcdefghijklmnopqrstuvwxyz"
PORT = 7100  # below the ephemeral range, where a dialler could connect to itself
NAMESPACES = r"zc(\d+)x\d+[a-z]"
PRIVATE_RUN_DIR = 'mount -t tmpfs -o mode=700 tmpfs "$ZMQCLUSTER_RUN_DIR" && exec "$@"'

_numbers = count(1)


class Host:
    """A host: a network namespace with the device eth0, and its processes."""

    def __init__(self, lab: Lab, name: str, number: int) -> None:
        self.name = name
        self.namespace = f"{lab.tag}{name}"
        self.address = f"10.77.0.{number}"
        self.number = number
        self.node_name = f"{name}@{self.address}:{PORT}"  # unchanged by ``move``
        self.nodes: list[NodeProcess] = []
        self._lab = lab

    def ip(self, *lines: str) -> None:
        """Run commands of ``ip`` on this host."""
        run_command("ip", "-n", self.namespace, "-batch", "-", text="\n".join(lines) + "\n")

    @property
    def prefix(self) -> list[str]:
        """The prefix of a command that runs on this host, with a run directory that other hosts cannot see."""
        return ["ip", "netns", "exec", self.namespace, "sh", "-c", PRIVATE_RUN_DIR, "sh"]

    def start_node(self, *, topology: str | None = None, timing: str = "local") -> NodeProcess:
        """Start a node that connects to the nodes of all hosts, or to those of ``topology``."""
        all_nodes = ",".join(host.node_name for host in self._lab.hosts.values())
        node = NodeProcess(
            self.node_name,
            self._lab.run_dir,
            topology=all_nodes if topology is None else topology,
            timing=timing,
            enter=partial(namespaces.enter_host, self.namespace, self._lab.run_dir),
        )
        self.nodes.append(node)
        return node

    # --- faults of the host

    def freeze(self) -> None:
        """Stop the processes of the host with SIGSTOP."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        self._lab.note(f"{number.name} {self.name}")
        for node in self.nodes:
            node.signal(number)

    def kill(self) -> None:
        """Kill the processes with SIGKILL; the kernel closes their connections."""
        self._lab.note(f"kill {self.name}")
        for node in self.nodes:
            node.__exit__(None, None, None)
        self.nodes.clear()

    def power_off(self) -> None:
        """Kill the processes after the cable is unplugged, so that no peer receives a FIN or RST."""
        self.unplug()
        self.kill()

    def unplug(self) -> None:
        self._lab.command("port", host=self.number - 1, is_up=False)

    def plug(self) -> None:
        self._lab.command("port", host=self.number - 1, is_up=True)

    def move(self, address: str) -> None:
        """Change the address of the host; its connections stay bound to the old one."""
        self._lab.note(f"move {self.name} to {address}")
        self.ip(f"addr del {self.address}/24 dev eth0", f"addr add {address}/24 dev eth0")
        self.address = address


class Lab:
    """``hosts`` hosts called a, b, c ... on one switch.

    Args:
        seed: for the random faults on the wires.
    """

    def __init__(self, hosts: int = 3, *, seed: int = 0) -> None:
        self.tag = f"zc{os.getpid()}x{next(_numbers)}"
        self.seed = seed
        self.hosts = {name: Host(self, name, number) for number, name in enumerate(LETTERS[:hosts], 1)}
        self.log: list[tuple[float, str]] = []  # seconds since the start, fault
        self._folder = tempfile.TemporaryDirectory(prefix="zc-")  # the paths of pytest are too long for sockets
        self.run_dir = Path(self._folder.name)
        self._began_s = time.monotonic()
        self._switch: subprocess.Popen[bytes] | None = None
        self._control: socket.socket | None = None

    def __getitem__(self, name: str) -> Host:
        return self.hosts[name]

    def __iter__(self) -> Iterator[Host]:
        return iter(self.hosts.values())

    # --- start and end

    def __enter__(self) -> Lab:
        try:
            self._open()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            faults = (f"{at_s:8.3f} s  {what}" for at_s, what in self.log)
            error.add_note("\n".join([f"lab of seed {self.seed}", *faults]))
        self.close()

    def _open(self) -> None:
        namespaces.remove_stale(NAMESPACES)
        for host in self:
            namespaces.add(host.namespace)
        ours, theirs = socket.socketpair()
        with theirs:
            arguments = [str(theirs.fileno()), str(self.seed), *(host.namespace for host in self)]
            self._switch = subprocess.Popen(
                [sys.executable, "-m", "tests.support.netlab.switch", *arguments],
                pass_fds=[theirs.fileno()],
                cwd=ROOT,
            )
        self._control = ours
        self.command("counts")  # the switch answers when it has opened the tap devices
        for host in self:
            host.ip("link set lo up", f"addr add {host.address}/24 dev eth0", "link set eth0 up")

    def close(self) -> None:
        """End the processes and remove the namespaces. May be called twice."""
        for host in self:
            host.thaw()
            host.kill()
        if self._control is not None:
            self._control.close()
        if self._switch is not None:
            self._switch.wait()  # on a busy machine, the kernel takes seconds to remove the tap devices
        for host in self:
            namespaces.remove(host.namespace)
        self._folder.cleanup()

    def note(self, what: str) -> None:
        """Add ``what`` to the log."""
        self.log.append((time.monotonic() - self._began_s, what))

    def command(self, command: str, **fields: Any) -> Any:
        """Send a command to the switch; return its result."""
        assert self._control is not None
        self.note(" ".join([command, *(f"{name}={value}" for name, value in fields.items())]))
        self._control.sendall(json.dumps({"command": command, **fields}).encode() + b"\n")
        answer = b""
        while not answer.endswith(b"\n"):
            answer += self._control.recv(65_536)
        return json.loads(answer)

    # --- faults between hosts, given by their names: "ab" is a and b

    def _pairs(self, one: Iterable[str], other: Iterable[str], one_way: bool) -> list[tuple[int, int]]:
        pairs = [(self[a].number - 1, self[b].number - 1) for a in one for b in other if a != b]
        return pairs if one_way else [*pairs, *((b, a) for a, b in pairs)]

    def set_faults(self, one: Iterable[str], other: Iterable[str], *, one_way: bool = False, **faults: Any) -> None:
        """Set fields of ``WireFaults`` from ``one`` to ``other``, and back unless ``one_way``."""
        self.command("faults", pairs=self._pairs(list(one), list(other), one_way), **faults)

    def cut(self, one: Iterable[str], other: Iterable[str], *, one_way: bool = False) -> None:
        """Drop all frames; no host is notified."""
        self.set_faults(one, other, one_way=one_way, cut=True)

    def lose(self, share: float) -> None:
        """Lose this share of the frames on all wires."""
        self.set_faults(self.hosts, self.hosts, one_way=True, loss=share)

    def drop_multicast(self) -> None:
        """Forward no multicast frames any more, as the networks of most clouds."""
        self.command("drop_multicast")

    def split(self, *groups: Iterable[str]) -> None:
        """Cut the network between the groups."""
        for index, group in enumerate(groups):
            for other in groups[index + 1 :]:
                self.cut(group, other)

    def rate(self, host: str, mbit_s: float | None) -> None:
        """Limit the rate at which a host receives; None: unlimited."""
        self.command("rate", host=self[host].number - 1, mbit_s=mbit_s)

    def reset(self, one: Iterable[str], other: Iterable[str]) -> int:
        """Reset the TCP connections between these hosts at both ends; return their number."""
        others = list(other)
        pairs = [(self[a].address, self[b].address) for a in one for b in others if a != b]
        return int(self.command("reset", pairs=pairs))

    def heal(self) -> None:
        """Undo all faults of the wires, but not those of hosts and ports."""
        self.command("heal")
