"""A node converts the arguments of ``call`` and ``spawn`` for a command without the classes, across releases too."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.node_process import ROOT
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

PROGRAM = """
from __future__ import annotations
import sys, zmqcluster as zc
from dataclasses import dataclass
from decimal import Decimal

@dataclass
class Offer:
    price: Decimal

class Product(zc.GenServer, durable="products"):
    last: str = ""

    @zc.call
    def correct(self, price: Decimal, edition: str = "") -> str:
        self.last = repr((price, edition))
        return self.last

    @zc.call
    def read(self) -> str:
        return self.last

    @zc.call
    def assign(self, user: UserId) -> None: ...

    @zc.job
    async def reprice(self, price: Decimal) -> None: ...

class Desk(zc.GenServer):
    @zc.call
    def double(self, offer: Offer) -> Decimal:
        return offer.price * 2

    def handle_call(self, request: Decimal, caller: zc.Call) -> str:
        return repr(request)

@zc.remote(name="check")
async def check(offer: Offer) -> None:
    assert offer == Offer(Decimal("0.1"))

async def main(edition: str = "1.10"):
    assert edition == "1.10"
    await zc.Supervisor.start_link([zc.Workers(Product), zc.ChildSpec("desk", Desk, name="desk")])
    print("ready", flush=True)
    await zc.forever()
"""
CORRECTED = "(Decimal('19.90'), '1.10')"


class Host:
    """Runs nodes and commands of either release in one folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "shop.py").write_text(PROGRAM)

    def start(self, python: str, *words: str) -> subprocess.Popen[str]:
        settings = {"ZMQCLUSTER_RUN_DIR": str(self.folder), "ZMQCLUSTER_COOKIE": "secret", "ZMQCLUSTER_STORE": "s.db"}
        environment = os.environ | settings | {"PYTHONPATH": str(ROOT) if python == NEW else ""}
        pipes = {"stdout": subprocess.PIPE, "stderr": None if words[0] == "node" else subprocess.PIPE}
        command = [python, "-m", "zmqcluster", *words]
        return subprocess.Popen(command, env=environment, cwd=self.folder, text=True, **pipes)

    def run(self, python: str, *words: str) -> tuple[int, str, str]:
        with self.start(python, *words) as process:
            out, err = process.communicate()
        return process.returncode, out, err

    def call(self, python: str, *words: str) -> tuple[int, object, str]:
        code, out, err = self.run(python, "call", "--timeout", "60", *words)
        return code, out and json.loads(out), err

    @contextmanager
    def node(self, python: str, name: str, *more: str) -> Iterator[None]:
        with self.start(python, "node", f"{name}@127.0.0.1", "--local", "--app", "shop:main", *more) as process:
            try:
                assert "ready\n" in process.stdout
                yield
            finally:
                process.terminate()


@pytest.fixture
def host() -> Iterator[Host]:
    with tempfile.TemporaryDirectory() as folder:  # the paths of pytest may be too long for sockets
        yield Host(Path(folder))


def test_arguments_are_converted_or_nothing_is_called(host: Host) -> None:
    with host.node(NEW, "a", "--arg", "1.10"):
        assert host.call(NEW, "products/-7/b", "correct", "19.90", "edition=1.10") == (0, CORRECTED, "")
        code, _, problem = host.call(NEW, "products/-7/b", "correct", "cheap")
        assert code == 2 and "Product.correct was not called: price takes a number" in problem
        assert host.call(NEW, "products/-7/b", "read") == (0, CORRECTED, "")
        assert "price takes a number" in host.call(NEW, "products/8", "reprice.start", "cheap")[2]
        code, printed, _ = host.run(NEW, "call", "--timeout", "60", "a/desk", "double", '{"price": 1.10}')
        assert (code, printed) == (0, "Decimal('2.20')\n")
        assert host.call(NEW, "a/desk", "--request", printed.strip()) == (0, "Decimal('2.20')", "")
        assert "user is passed as int" in host.call(NEW, "products/8", "assign", "7")[2]
        assert host.run(NEW, "spawn", "a", "check", '{"price": 0.1}', "--wait")[0] == 0


@needs_release
@pytest.mark.parametrize(("node", "command"), [(OLD, NEW), (NEW, OLD)], ids=["old node", "old command"])
def test_arguments_are_converted_beside_the_last_release(host: Host, node: str, command: str) -> None:
    with host.node(node, "a"):
        assert host.call(command, "products/7", "correct", "19.90", "1.10") == (0, CORRECTED, "")
        assert host.run(command, "spawn", "a", "check", '{"price": 0.1}', "--wait")[0] == 0
