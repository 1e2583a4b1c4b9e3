"""Workers for the tests of ``enqueue.using``."""

from __future__ import annotations

import zmqcluster as zc

KIND = "signup mailers"


class Mailer(zc.GenServer, durable=KIND):
    seen: list[object] = []

    @zc.call
    def welcome(self, user: object) -> None:
        self.seen.append(user)

    @zc.cast
    def remind(self, user: object) -> None:
        self.seen.append(user)

    @zc.call(read_only=True)
    def get(self) -> list[object]:
        return self.seen

    @zc.job
    async def confirm(mailer: Mailer, user: str) -> None:
        await zc.step("welcome", mailer.welcome, [user, await zc.wait("click")])


mailers = zc.Workers(Mailer)
