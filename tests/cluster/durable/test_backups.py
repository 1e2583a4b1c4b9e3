"""The commands of docs/operation/backups.md, run as they stand there, beside a real node."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.node_process import ROOT
from tests.support.postgres_server import new_database, postgres_program

PAGE = (ROOT / "docs/operation/backups.md").read_text()
SECTIONS = {
    section.partition("\n")[0]: "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL))
    for section in PAGE.split("\n## ")[1:]
}
PROGRAM = """
import asyncio, sys
import zmqcluster as zc

class Donor(zc.GenServer, durable="donors"):
    total: int = 0

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return self.total

donors = zc.Workers(Donor)

async def give(name, amount, key=None):
    method = donors[name].give if key is None else donors[name].give.once(key)
    return await method.within(60.0)(int(amount))

async def main():
    await zc.Supervisor.start_link([donors])
    while line := await asyncio.to_thread(sys.stdin.readline):
        print(await give(*line.split()), flush=True)

zc.run(main, store=sys.argv[1])
"""


class Shop:
    """A folder with a program in it, and the shell of its operator."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self._stack = folder, stack
        self.environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        self.environment["PYTHONPATH"] = str(ROOT)

    def new_database(self) -> str:
        url = self.environment["DATABASE_URL"] = new_database()
        server = postgres_program("initdb")
        assert server is not None
        self.environment["PATH"] = f"{Path(sys.executable).parent}:{server.parent}:{os.environ['PATH']}"
        return url

    def start(self, store: str) -> None:
        self.environment["ZMQCLUSTER_STORE"] = store
        with (self.folder / "log").open("ab") as log:
            command, pipe = [sys.executable, "-c", PROGRAM, store], subprocess.PIPE
            self._node = subprocess.Popen(
                command, cwd=self.folder, env=self.environment, stdin=pipe, stdout=pipe, stderr=log, text=True
            )
        self._stack.enter_context(self._node)
        self._stack.callback(self._node.kill)

    def kill(self) -> None:
        self._node.kill()
        self._node.wait()

    def give(self, line: str) -> int:
        assert self._node.stdin is not None and self._node.stdout is not None
        print(line, file=self._node.stdin, flush=True)
        answer = self._node.stdout.readline()
        assert answer, self.log()
        return int(answer)

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def follow(self, heading: str) -> str:
        command = ["sh", "-ec", SECTIONS[heading]]
        done = subprocess.run(
            command, cwd=self.folder, env=self.environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with ExitStack() as stack:
        yield Shop(tmp_path, stack)


def test_each_command_of_the_page_is_tested() -> None:
    source = Path(__file__).read_text()
    assert [heading for heading, commands in SECTIONS.items() if commands and f'"{heading}"' not in source] == []


@pytest.mark.parametrize(
    ("database", "back_up", "restore"),
    [
        ("sqlite", "Back up", "Restore"),
        ("postgresql", "Back up", "Restore"),
        ("postgresql", "Back up with pg_dump", "Restore with pg_restore"),
    ],
)
def test_awake_workers_continue_from_a_restored_backup(shop: Shop, database: str, back_up: str, restore: str) -> None:
    shop.start("state.db" if database == "sqlite" else shop.new_database())
    assert [shop.give("aisha 100 card-1"), shop.give("omar 5")] == [100, 5]
    shop.follow(back_up)
    assert [shop.give("aisha -999"), shop.give("omar 50"), shop.give("kim 7")] == [-899, 55, 7]
    shop.follow(restore)
    assert [shop.give("aisha 1"), shop.give("omar 1"), shop.give("kim 1")] == [101, 6, 1]
    assert [shop.give("aisha 100 card-1"), shop.give("aisha 1")] == [100, 102]
    assert ("has gone back in time" in shop.log()) == ("pg_restore" in restore)


def test_a_damaged_file_is_replaced(shop: Shop) -> None:
    shop.start("state.db")
    shop.give("aisha 100")
    assert '"total": 100' in shop.follow("Back up")
    shop.give("aisha -999")
    shop.kill()
    (shop.folder / "state.db").write_bytes(b"damaged" * 1000)
    shop.follow("Replace a damaged SQLite file")
    shop.start("state.db")
    assert shop.give("aisha 1") == 101


def test_states_move_to_postgresql_and_back(shop: Shop) -> None:
    url = shop.new_database()
    shop.start("state.db")
    shop.give("aisha 100 card-1")
    shop.kill()
    assert shop.follow("Move from SQLite to PostgreSQL") == "restored 1 state: 1 donors\n"
    shop.start(url)
    assert [shop.give("aisha 100 card-1"), shop.give("aisha 1")] == [100, 101]
    shop.kill()
    shop.follow("Move from PostgreSQL to SQLite")
    shop.start("state.db")
    assert [shop.give("aisha 100 card-1"), shop.give("aisha 1")] == [100, 102]
