"""A Redis server of the tests, on a Unix socket in a folder of its own. It runs until they end."""

from __future__ import annotations

import atexit
import shutil
import socket
import subprocess
import tempfile
import time
from functools import cache
from itertools import count
from pathlib import Path

import pytest

START_S_MAX = 30.0  # a machine may be busy
DATABASES = 1_000


class RedisServer:
    """``numbers`` are those of its databases that are still empty."""

    def __init__(self, program: str, appendonly: str) -> None:
        self.numbers = count()
        self._folder = Path(tempfile.mkdtemp(prefix="redis"))
        self.socket = str(self._folder / "socket")
        options = {"port": 0, "unixsocket": self.socket, "dir": self._folder, "databases": DATABASES}
        options |= {"appendonly": appendonly, "appendfsync": "always"}  # with everysec even a kill may lose changes
        self._command = [program, *(str(each) for name, value in options.items() for each in (f"--{name}", value))]
        self.start()

    def start(self) -> None:
        self._process = subprocess.Popen(self._command, stdout=subprocess.DEVNULL)
        end_s = time.monotonic() + START_S_MAX
        while not self._answers():
            assert self._process.poll() is None and time.monotonic() < end_s, "the Redis server does not start"
            time.sleep(0.01)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def remove(self) -> None:
        self.kill()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _answers(self) -> bool:
        with socket.socket(socket.AF_UNIX) as client:
            return client.connect_ex(self.socket) == 0 and client.send(b"PING\r\n") > 0 and b"PONG" in client.recv(100)


@cache
def redis_server(appendonly: str) -> RedisServer:
    """Start the server; skip the test where none can run."""
    program = shutil.which("redis-server") or shutil.which("valkey-server")
    if program is None:
        pytest.skip("no Redis server is installed")
    server = RedisServer(program, appendonly)
    atexit.register(server.remove)
    return server
