"""A public class attribute without an annotation is not saved, so a handler must not give it a value that could be."""

from __future__ import annotations

from functools import cached_property
from threading import Lock
from typing import ClassVar

import pytest

import zmqcluster as zc


class Defaults:
    inherited = "none"


class Wallet(Defaults, zc.GenServer, durable="unannotated.wallets"):
    deposits: int = 0
    shared: ClassVar[int] = 0
    balance = 0
    items = []
    carts = {"ada": []}
    prices = {}
    locks = []
    seen: ClassVar[list[int]] = []
    client = None
    timer = None
    region = ""
    sleep_after_s = 60
    _hits = 0

    def init(self) -> None:
        self.region = "eu"
        self.prices["tea"] = len(self.prices)

    def terminate(self, reason: object) -> None:
        self.region = "closed"
        self.deposits += 100

    @cached_property
    def rate(self) -> int:
        return 5

    @zc.call
    def run(self, name: str) -> int:
        self.deposits += 1
        ACTIONS[name](self)
        return self.deposits

    @zc.cast
    def deposit(self) -> None:
        self.balance += 1


def assign(name, make):
    return lambda wallet: setattr(wallet, name, make(wallet))


WRONG = {
    "balance": assign("balance", lambda wallet: wallet.balance + 1),
    "items": assign("items", lambda wallet: wallet.items),  # as ``+=`` does
    "region": assign("region", lambda _: "us"),
    "inherited": assign("inherited", lambda _: "some"),
}
CHANGES = {
    "items": lambda wallet: wallet.items.append("x" * 2000),
    "carts": lambda wallet: wallet.carts["ada"].append("tea"),
}
RIGHT = {
    "read a table": lambda wallet: wallet.prices["tea"],
    "change through the class": lambda wallet: (len(wallet.prices), Wallet.prices.update(coffee=3)),
    "resources": lambda wallet: wallet.locks.append(Lock()),
    "shared list": lambda wallet: wallet.seen.append(1),
    "read": lambda wallet: (wallet.balance, wallet.rate),
    "same value": assign("region", lambda _: "EU".lower()),
    "never opened": assign("client", lambda _: None),
    "open": assign("client", lambda _: Lock()),
    "close": assign("client", lambda _: None),
    "timer": assign("timer", lambda _: zc.monitor(zc.self())),
    "private": assign("_hits", lambda _: 1),
    "not in the class": assign("cache", lambda _: {}),
    "class variable": assign("shared", lambda _: 1),
    "setting": assign("sleep_after_s", lambda _: 5),
}
ACTIONS = WRONG | RIGHT | {f"change {name}": change for name, change in CHANGES.items()}


@pytest.mark.parametrize("name", WRONG)
async def test_assignment_that_would_be_lost_fails_its_call_and_saves_nothing(node, name):
    wallet = await Wallet.start(name="x")
    with pytest.raises(zc.ServerExited, match=rf"Wallet\.{name} was assigned, but has no annotation.*write `{name}: "):
        await wallet.run(name)
    assert await (await Wallet.start_link(name="x")).run("read") == 1


@pytest.mark.parametrize("name", CHANGES)
async def test_change_of_a_container_of_the_class_fails_each_time(node, name):
    for _ in range(2):
        wallet = await Wallet.start(name="x")
        with pytest.raises(zc.ServerExited, match=rf"Wallet\.{name} was changed, but has no annotation.*ClassVar"):
            await wallet.run(f"change {name}")


async def test_a_subclass_may_annotate_the_container(node):
    class Purse(Wallet, durable="unannotated.purses"):
        carts: dict[str, list[str]]

    assert await (await Purse.start_link(name="x")).run("change carts") == 1


async def test_assignment_in_a_cast_is_noticed_too(node, caplog):
    wallet = await Wallet.start(name="x")
    wallet.deposit()
    with pytest.raises(zc.NoProcessError):
        await wallet.run("read")
    assert "write `balance: int = ...` in the body of Wallet" in caplog.text


async def test_constants_resources_init_and_terminate_are_no_error(node, caplog):
    wallet = await Wallet.start(name="x")
    for name in RIGHT:
        await wallet.run(name)
    await zc.stop(wallet)
    assert await (await Wallet.start_link(name="x")).run("read") == len(RIGHT) + 101
    assert not caplog.messages
