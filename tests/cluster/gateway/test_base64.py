"""The sender of a text for a model's ``bytes`` decides whether it is Base64."""

from __future__ import annotations

import subprocess

import msgpack
import pytest
import zmq

from tests.support.gateway.site import Site
from tests.support.releases import NEW, OLD, needs_release

DECODED = repr(b"I3\x8f") + "\n"
UNCHANGED = repr(b"STOP") + "\n"
RECEIVER = """
import pydantic, zmqcluster as zc

class Command(pydantic.BaseModel):
    line: bytes

def run(command: Command):
    print(command.line)

with zc.Bus("factory") as bus, bus.subscribe("a.command", Command) as commands:
    bus.serve("a.run", run)
    print("ready")
    input()
    run(commands.get().value)
"""
SENDER = """
import zmqcluster as zc

with zc.Bus("factory") as bus:
    bus.request("a.run", {"line": "STOP"}, timeout_s=30)
    bus.publish("a.command", {"line": "STOP"})
"""


@pytest.fixture
def receiver(site: Site) -> subprocess.Popen[str]:
    """It reads its message only after a line of input, so the sender may have gone by then."""
    process: subprocess.Popen[str] = site.python("-c", RECEIVER)
    assert process.stdout is not None and process.stdout.readline() == "ready\n", site.log.read_text()
    return process


@pytest.mark.parametrize("python", [pytest.param(OLD, marks=needs_release), NEW], ids=["released", "current"])
def test_text_of_a_program_is_not_base64(site: Site, receiver: subprocess.Popen[str], python: str) -> None:
    environment = site.host.environment()
    if python == OLD:
        environment.pop("PYTHONPATH", None)
    subprocess.run([python, "-c", SENDER], env=environment, cwd=site.folder if python == OLD else None, check=True)
    assert receiver.communicate("\n")[0] == 2 * UNCHANGED


@pytest.mark.parametrize(
    ("name", "frame", "line"),
    [("json", b'{"line": "STOP"}', DECODED), ("msgpack", msgpack.packb({"line": "STOP"}), UNCHANGED)],
    ids=["json", "msgpack"],
)
def test_text_of_a_gateway_is_base64_only_in_json(
    site: Site, receiver: subprocess.Popen[str], name: str, frame: bytes, line: str
) -> None:
    site.start("--name", "edge", "--format", name, "--frames", "spaced")
    assert site.request(b"a.run " + frame)[0].startswith(b"ok ")
    site.connect(zmq.PUSH).send(b"a.command " + frame)
    assert receiver.communicate("\n")[0] == 2 * line


ACCOUNTS = """
import enum, pydantic, zmqcluster as zc

class Plan(enum.StrEnum):
    FREE = "free"

class Account(pydantic.BaseModel):
    word: pydantic.SecretStr
    motto: pydantic.Base64Str
    plan: Plan

with zc.Bus("factory") as bus:
    bus.serve("a.account", lambda: Account(word="sesame", motto="aGk=", plan="free"))
    print("ready")
    bus.wait()
"""


def test_reply_has_a_mask_the_base64_of_a_text_and_the_name_of_a_member(site: Site) -> None:
    assert site.python("-c", ACCOUNTS).stdout.readline() == "ready\n", site.log.read_text()
    site.start()
    assert site.request(b"a.account", b"[]")[-1] == b'{"word":"**********","motto":"aGk=","plan":"FREE"}'
