"""A bank: transfers that happen exactly once, refunds, an audit trail and a daily fee. Amounts are in cents."""

from dataclasses import dataclass

import zmqcluster as zc

FEE, DAY_S = 10, 86_400


class Refused(Exception):
    """The account does not do what was asked, and is unchanged."""


@dataclass(frozen=True)
class Entry:
    amount: int
    reason: str


class Account(zc.GenServer, durable="bank.accounts"):
    is_open: bool = False
    balance: int = 0
    trail: zc.Log[Entry]

    @zc.call(raises=Refused)
    def open(self, deposit: int) -> None:
        if self.is_open or deposit < 0:
            raise Refused(f"{zc.own_key()} cannot be opened with {deposit}")
        self.is_open = True
        self.book(deposit, "deposit")
        zc.set_alarm("fee", every_s=DAY_S)

    @zc.call(raises=Refused)
    def transfer(self, to: str, amount: int) -> None:
        if not 0 < amount <= self.balance:
            raise Refused(f"{zc.own_key()} has {self.balance}, and cannot pay {amount}")
        self.book(-amount, f"to {to}")
        accounts[to].credit.on_commit(amount, zc.own_key())  # sent if and only if the line above is committed

    @zc.call(raises=Refused)
    def credit(self, amount: int, payer: str) -> None:
        if not self.is_open:
            raise Refused(f"{zc.own_key()} has no account")
        self.book(amount, f"from {payer}")

    def handle_undelivered(self, undelivered: zc.Undelivered) -> None:
        amount, _ = undelivered.arguments
        self.book(amount, "refund")

    def handle_info(self, alarm: zc.Alarm) -> None:
        if self.balance >= FEE:
            self.book(-FEE, "daily fee")

    @zc.call(read_only=True)
    async def statement(self) -> tuple[int, list[Entry]]:
        return self.balance, await self.trail.last(20)

    def book(self, amount: int, reason: str) -> None:
        self.balance += amount
        self.trail.append(Entry(amount, reason))


accounts = zc.Workers(Account)


class Bank(zc.Supervisor):
    children = [accounts]
