"""What mypy knows of ``run`` and the settings of a node. A line with ``# E: text`` is an error there.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import assert_type

import zmqcluster as zc


async def main(greeting: str) -> int:
    assert_type(zc.node().name, zc.NodeName)
    return len(greeting)


class Tree(zc.Supervisor):
    pass


assert_type(zc.run(main, "hello"), int)
zc.run(Tree, name="a@127.0.0.1", cookie="a secret", topologies=[zc.Local()], timing=zc.Timing.wan())
zc.run(main, "hello", name=5)  # E: No overload variant of "run" matches argument types
zc.run(main, "hello", topology=[zc.Local()])  # E: No overload variant of "run" matches argument types


class Till(zc.GenServer):
    @zc.call
    def add(self, amount: int) -> int:
        return amount


async def beside() -> None:
    async with zc.running(Tree, name="a@127.0.0.1") as node:
        assert_type(node, zc.Node)


background = zc.Background(Tree, name="a@127.0.0.1")
assert_type(background.run(Till.at("till").add, 5), int)
assert_type(background.run(main, "hello"), int)
assert_type(background.run(zc.nodes), list[str])
background.run(Tree.at("tree").terminate_child, 5)  # E: No overload variant


@zc.shared
async def words() -> AsyncIterator[list[str]]:
    yield []


@zc.shared
async def awaited() -> int:
    return 1


@zc.shared
def plain() -> str:
    return ""


async def numbers(stop: int) -> AsyncIterator[int]:
    yield stop


async def of_a_client() -> None:
    assert_type(await words(), list[str])
    assert_type(await awaited(), int)
    assert_type(await plain(), str)
    async with zc.client(zc.Workers(Till), zc.PubSub("news"), store="shop.db") as client:
        assert_type(await client.arun(Till.at("till").add, 5), int)
        assert_type(next(client.iterate(numbers, 5)), int)
