"""A durable server saves values of attrs, of msgspec, and of a class with functions that encode and decode it."""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import attrs, msgspec, zmqcluster as zc

@attrs.define
class Defined:
    count: int = 0

class Packed(msgspec.Struct):
    count: int = 0

class Hooked:
    def __init__(self, count=0):
        self.count = count

zc.message(Hooked, encode=lambda value: value.count, decode=Hooked)

class Shelf(zc.GenServer, durable="shelves"):
    defined: Defined = Defined()
    packed: Packed = Packed()
    hooked: Hooked = Hooked()

    @zc.call
    def add(self, name: str) -> int:
        getattr(self, name).count += 1
        return getattr(self, name).count

shelves = zc.Workers(Shelf)

async def main():
    await zc.Supervisor.start_link([shelves])
    for name in ("defined", "packed", "hooked"):
        for key in (name, name, "all"):
            print(await shelves[key].add(name), end="")

zc.run(main, store="shelves.db")
"""


def test_changes_in_place_survive_a_restart_and_defaults_are_not_shared(tmp_path: Path) -> None:
    for counts in ("121", "342"):
        assert subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tmp_path, text=True) == counts * 3
