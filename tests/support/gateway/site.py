"""``zmqcluster gateway`` as a real process, with a program on its bus and sockets of pyzmq."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import zmq
import zmq.auth

from tests.support.command_line.commands import CommandHost
from tests.support.node_process import ROOT, await_text
from zmqcluster.network.transport.run_directory import TEMPORARY_DIRECTORY

NODE_MODULES = ROOT / "build/node/node_modules"
with_and_without_curve = pytest.mark.parametrize("has_curve", [False, True], ids=["plain", "curve"])
OPTIONS = {zmq.SUB: "out", zmq.PUSH: "in", zmq.XPUB: "in-pub", zmq.REQ: "requests", zmq.DEALER: "requests"}
PROGRAM = """
import dataclasses, sys, zmqcluster as zc

@dataclasses.dataclass
class Reading:
    celsius: float

def emit(topics):
    for number, topic in enumerate(topics):
        bus.publish(topic, Reading(number), headers={"tenant": "a"} if number % 2 else None)

def fail():
    raise ValueError("password=hunter2")

def hold():
    print("holding")
    return input()

with zc.Bus("factory") as bus, bus.subscribe("a.count", int) as numbers:
    for name, function in {"echo": lambda x: x, "emit": emit, "fail": fail, "hold": hold}.items():
        bus.serve(f"a.{name}", function)
    bus.serve("secret", lambda: 1)
    print("ready")
    print(all(numbers.get().value == number for number in range(20_000)))
"""
WITH_OTHER_LIMITS = """
import sys
from unittest import mock
from zmqcluster.__main__ import main

with mock.patch.multiple("zmqcluster.tools.gateway.relay", **{limits}):
    sys.exit(main())
"""


class Site:
    """A gateway with an endpoint of each kind, and its peers."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=TEMPORARY_DIRECTORY)))
        self.host = CommandHost(self.folder)
        self.log = self.folder / "log"
        self.keys: dict[str, Any] = {}
        self.context = zmq.Context()
        stack.callback(self.context.term)

    def python(self, *arguments: str) -> Any:
        with self.log.open("a") as log:
            pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log, "text": True}
            process = subprocess.Popen([sys.executable, "-u", *arguments], env=self.host.environment(), **pipes)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def start_program(self) -> Any:
        program = self.python("-c", PROGRAM)
        assert program.stdout.readline() == "ready\n", self.log.read_text()
        return program

    def start(
        self, *options: str, has_curve: bool = False, ipc: bool = False, pattern: str = "a.>", **limits: Any
    ) -> None:
        """``limits`` replace constants of the relay."""
        for name in set(OPTIONS.values()):
            options += (f"--{name}", f"ipc://{self.folder}/{name}" if ipc else "tcp://127.0.0.1:*", pattern)
        self.start_with(*options, has_curve=has_curve, **limits)

    def start_with(self, *options: str, has_curve: bool = False, **limits: float) -> None:
        """Start a gateway that has only the endpoints in ``options``."""
        if has_curve:
            options += self._make_certificates()
        command = ("-c", WITH_OTHER_LIMITS.format(limits=limits)) if limits else ("-m", "zmqcluster")
        self.gateway = self.python(*command, "gateway", "factory", "--timeout", "30", *options)
        for name in set(OPTIONS.values()):
            if f"--{name}" in options:
                await_text(self.log, f"--{name} ")
        self.endpoints = dict(re.findall(r"--(\S+) (\S+) is ready", self.log.read_text()))

    def _make_certificates(self) -> tuple[str, ...]:
        clients = self.folder / "clients"
        clients.mkdir()
        _, own = zmq.auth.create_certificates(self.folder, "gateway")
        public, secret = zmq.auth.load_certificate(zmq.auth.create_certificates(clients, "peer")[1])
        server, _ = zmq.auth.load_certificate(own)
        self.keys = {"curve_serverkey": server, "curve_publickey": public, "curve_secretkey": secret}
        return "--curve-key", own, "--curve-clients", str(clients)

    def connect(self, kind: Any, option: str = "", **options: Any) -> Any:
        peer = self._open(kind, options)
        peer.connect(self.endpoints[option or OPTIONS[kind]])
        return peer

    def bind(self, kind: Any, option: str = "", **options: Any) -> Any:
        """Return a socket at the address of a ``connect:`` endpoint."""
        peer = self._open(kind, options)
        peer.bind(self.endpoints[option or OPTIONS[kind]].removeprefix("connect:"))
        return peer

    def _open(self, kind: Any, options: dict[str, Any]) -> Any:
        peer = self.stack.enter_context(self.context.socket(kind))
        for name, value in {"linger": 0, "rcvtimeo": 30_000, "sndtimeo": 30_000, **self.keys, **options}.items():
            setattr(peer, name, value)
        return peer

    def subscriber(self, *prefixes: str, **options: Any) -> Any:
        """Return a SUB whose subscriptions are in effect. The prefix of the probe is sent last."""
        peer = self.connect(zmq.SUB, **options)
        probe = f"a.~{id(peer)}.x".encode()
        for prefix in (*prefixes, probe):
            peer.subscribe(prefix)
        push = self.connect(zmq.PUSH)
        while not peer.poll(20):
            push.send_multipart([probe, b"0"])
        push.send_multipart([probe, b"1"])
        while peer.recv_multipart()[:2] != [probe, b"1"]:
            pass
        return peer

    def request(self, *frames: bytes) -> list[bytes]:
        with self.connect(zmq.REQ) as peer:
            peer.send_multipart(frames)
            return list(peer.recv_multipart())

    def stop(self) -> dict[str, dict[str, int]]:
        self.gateway.terminate()
        return self.counts()

    def counts(self) -> dict[str, dict[str, int]]:
        output, _ = self.gateway.communicate(timeout=60)
        assert self.gateway.returncode == 0, self.log.read_text()
        return {line["option"]: line["counts"] for line in map(json.loads, output.splitlines())}

    def run_script(self, name: str, source: str, *arguments: str) -> list[str]:
        (self.folder / "node_modules").symlink_to(NODE_MODULES)
        (self.folder / name).write_text(source, encoding="utf-8")
        command = ["node" if name.endswith(".mjs") else sys.executable, name, *arguments]
        return subprocess.check_output(command, cwd=self.folder, text=True, timeout=60).splitlines()
