"""Programs for the tests of ``check_faults``: a transfer and a mail, each written in right and in wrong ways."""

from __future__ import annotations

import asyncio
from typing import Any

import zmqcluster as zc
from zmqcluster.testing import check_faults

DAY_S = 86_400
sent: list[str | None] = []  # the idempotency keys of the mails that a fake service has sent


class Account(zc.GenServer, durable="checked accounts"):
    balance: int = 100

    @zc.call
    async def transfer(self, how: str, to: str, amount: int) -> None:
        self.balance -= amount
        match how:
            case "cast":
                accounts[to].credit(amount)
            case "call":
                await accounts[to].deposit(amount)
            case "on_commit":
                accounts[to].credit.on_commit(amount)
            case "tomorrow":
                accounts[to].credit.on_commit.after(DAY_S)(amount)
            case "job":
                self.send.start(to, amount)

    @zc.job
    async def send(account: Account, to: str, amount: int) -> None:
        await zc.sleep("cooling off", 14 * DAY_S)
        await zc.step("deposit", accounts[to].deposit, amount)

    @zc.cast
    def credit(self, amount: int) -> None:
        self.balance += amount

    @zc.call
    def deposit(self, amount: int) -> None:
        self.balance += amount

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.balance


class User(zc.GenServer, durable="checked users"):
    key: str | None = None
    is_welcomed: bool = False

    @zc.call
    async def sign_up(self, where: str, key: str | None) -> None:
        if where == "stateless call":
            await send_mail(key)
            return
        self.key = key
        match where:
            case "call":
                await self._welcome()
            case "letter":
                users[zc.own_key()].welcome.on_commit()
            case "stateless letter":
                users["mailer"].mail.on_commit(key)
            case "alarm":
                zc.set_alarm("welcome", DAY_S)
            case "step":
                self.onboard.start(key)

    @zc.cast
    async def welcome(self) -> None:
        await self._welcome()

    @zc.cast
    async def mail(self, key: str | None) -> None:
        await send_mail(key)

    async def handle_info(self, alarm: Any) -> None:
        await self._welcome()

    @zc.job
    async def onboard(user: User, key: str | None) -> None:
        await zc.step("mail", send_mail, key)

    async def _welcome(self) -> None:
        if not self.is_welcomed:
            self.is_welcomed = True
            await send_mail(self.key)


accounts, users = zc.Workers(Account), zc.Workers(User)


async def send_mail(key: str | None) -> None:
    await asyncio.sleep(0.2)
    if key is None or key not in sent:
        sent.append(key)


def check_transfer(how: str, **options: Any) -> None:
    async def scenario() -> None:
        await accounts["ada"].transfer(how, "bob", 30)
        if how == "cast of the caller":
            accounts["bob"].credit(30)

    async def invariant() -> None:
        balances = [await accounts[key].read() for key in ("ada", "bob")]
        assert balances == [70, 130], f"the balances are {balances}"

    check_faults(scenario, accounts, invariant=invariant, **options)


def check_mail(where: str, key: str | None, **options: Any) -> None:
    async def scenario() -> None:
        sent.clear()
        await users["ada"].sign_up(where, key)

    check_faults(scenario, users, invariant=lambda: len(sent) == 1, **options)
