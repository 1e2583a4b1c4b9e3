"""A command that is interrupted while it waits for a node ends, and prints no result."""

import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.command_line.commands import READY_S_MAX, command_host
from zmqcluster.tools.commands.command import DONE, INTERRUPTED

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    ("command", "number", "code"),
    [
        ("dashboard {node} --port 0", signal.SIGTERM, DONE),
        ("ls {node} --watch", signal.SIGINT, DONE),
        ("ls {node}", signal.SIGINT, INTERRUPTED),
        ("call {node}/counter read --timeout 60", signal.SIGTERM, INTERRUPTED),
        ("ping {node}", signal.SIGTERM, INTERRUPTED),
        ("ping {node} --count 0", signal.SIGINT, DONE),
        ("doctor {node}", signal.SIGINT, INTERRUPTED),
    ],
)
def test_signal_while_the_node_is_silent(tmp_path: Path, command: str, number: signal.Signals, code: int) -> None:
    with command_host(tmp_path) as host, socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(READY_S_MAX)
        arguments = command.format(node=f"silent@127.0.0.1:{silent.getsockname()[1]}").split()
        with subprocess.Popen(
            [sys.executable, "-m", "zmqcluster", *arguments],
            env=host.environment(),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                with silent.accept()[0]:
                    process.send_signal(number)
                    out, err = process.communicate(timeout=READY_S_MAX)
            finally:
                process.kill()

    assert (process.returncode, out, err) == (code, "", "")
