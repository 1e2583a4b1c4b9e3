"""Node with workers for the tests of their pages and of ``call``: python -m tests.support.web.watched_chats NAME STORE

The worker KEY has something of everything. Its secrets contain "hunter2", and its other values "private".
"""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal

import zmqcluster as zc

KEY = "acme/<b>aisha</b> & co?"
MARKUP = "private <img src=x onerror=alert(1)>"


@dataclass(frozen=True)
class Turn:
    role: str
    text: str


@dataclass(frozen=True)
class Profile:
    plan: str = "private"
    credit: Decimal = Decimal("12.50")
    access_token: str = "hunter2"
    headers: list[tuple[str, str]] = field(default_factory=lambda: [("Authorization", "hunter2")])


async def search(text: str) -> list[Turn]:
    if not text:
        raise LookupError("private failure")
    return [Turn("tool", "private result")]


class Chat(zc.GenServer, durable="watched_chats"):
    title: str = ""
    password: str = ""
    profile: Profile | None = None
    turns: zc.Log[Turn]
    notes: zc.Table[str, str]
    max_delivery_attempts = 1

    @zc.call
    def fill(self) -> None:
        self.title, self.password, self.profile = MARKUP, "hunter2", Profile()
        for number in range(12):
            self.turns.append(Turn("user", f"private question {number}"))
        self.notes["api_key"] = "hunter2"
        self.notes["private database"] = "postgresql://app:hunter2@db/shop"
        zc.set_alarm("digest", every_s=86_400)
        chats[zc.own_key()].login.on_commit.after(7_200)("private later", "hunter2")
        self.answer.start("private question", "hunter2")
        chats["bob"].login.on_commit("private returned", "hunter2")

    @zc.job
    async def answer(chat: Chat, text: str, api_key: str) -> None:
        await zc.step("search", search, text)
        with suppress(LookupError):
            await zc.step("check", search, "", retries=0)
        await zc.sleep("follow up", 86_400)

    @zc.call
    def login(self, user: str, password: str) -> None:
        raise ValueError(f"{user} is unknown\nwith password={password}")

    @zc.call
    def status(self) -> Turn:
        return Turn(zc.own_key(), self.title)

    @zc.cast
    def rename(self, title: str) -> None:
        self.title = title


chats = zc.Workers(Chat)


async def fill() -> None:
    """Leave KEY asleep, after a crash, and with a parked Undelivered."""
    await chats[KEY].fill()
    while not [letter async for letter in zc.node().store.letters("watched_chats", KEY) if letter.due_ms is None]:
        await asyncio.sleep(0.02)
    while (await chats[KEY].answer.list())[0].status != "sleeping":
        await asyncio.sleep(0.02)
    with suppress(zc.ServerExited):
        await chats[KEY].login(MARKUP, "hunter" + "2")
    await chats[KEY].status()
    await chats.supervisor.terminate(KEY)


async def main() -> None:
    await zc.Supervisor.start_link([chats])
    await fill()
    print("ready", flush=True)
    await zc.forever()


if __name__ == "__main__":
    zc.run(main, name=f"{sys.argv[1]}@127.0.0.1", store=sys.argv[2], topologies=[zc.Local()])
