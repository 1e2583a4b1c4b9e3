"""A node behind published ports, as in Docker: each mistake is answered with advice, and that advice works."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.cookie import COOKIE
from tests.support.netlab.namespaces import run_command
from tests.support.netlab.nat import NODES_ADDRESS, Nat, masquerading

PUBLIC = "hub@10.89.1.1"
ADVICE = f"name='{PUBLIC}' and listen='0.0.0.0:7100', and publish the ports 7100 and 17100"
PUBLISH = f"""table ip docker {{
    chain publish {{ type nat hook prerouting priority -100; tcp dport {{7100, 17100}} dnat to {NODES_ADDRESS}; }}
}}"""
HUB = """
import sys, zmqcluster as zc
with zc.Bus("site", name=sys.argv[1], listen=sys.argv[2] or None) as bus:
    bus.publish("greeting", "hello", retain=True)
    print("ready", flush=True)
    sys.stdin.read()
"""
READER = f"""
import zmqcluster as zc
with zc.Bus("site", topologies=[zc.Static(["{PUBLIC}"])]) as bus, bus.subscribe("greeting") as greetings:
    print(greetings.get(timeout_s=30).value)
"""


@pytest.fixture(scope="module", autouse=True)
def published_ports() -> Iterator[None]:
    with masquerading() as nat:
        run_command(*nat.prefix("router"), "nft", "-f", "-", text=PUBLISH)
        yield


@contextmanager
def python_on(host: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    command = [*Nat().prefix(host), sys.executable, *arguments]
    with tempfile.TemporaryDirectory() as run_dir:
        environment = {**os.environ, "ZMQCLUSTER_COOKIE": COOKIE, "ZMQCLUSTER_RUN_DIR": run_dir}
        with subprocess.Popen(
            command, env=environment, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        ) as process:
            yield process


def output_outside(name: str, listen: str, *arguments: str) -> str:
    with python_on("nodes", "-c", HUB, name, listen) as hub:
        assert hub.stdout and "ready\n" in hub.stdout
        with python_on("web", *arguments) as outside:
            return outside.communicate()[0]


def test_a_node_that_is_named_by_its_container() -> None:
    assert ADVICE in output_outside(f"hub@{NODES_ADDRESS}", "", "-m", "zmqcluster", "ping", PUBLIC)


def test_a_node_that_listens_at_loopback() -> None:
    assert "listen='0.0.0.0'" in output_outside("hub@127.0.0.1:7100", "", "-m", "zmqcluster", "doctor", PUBLIC)


def test_a_node_that_listens_at_the_public_address() -> None:
    with python_on("nodes", "-c", HUB, PUBLIC, "") as hub:
        assert ADVICE in hub.communicate()[0]


def test_the_advice_works() -> None:
    assert "hello" in output_outside(PUBLIC, "0.0.0.0:7100", "-c", READER).splitlines()
