"""What mypy knows of jobs. A line with ``# E: text`` is an error there, and no other line is.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

from typing import assert_type

import zmqcluster as zc


async def search(text: str) -> list[str]:
    return [text]


def measure(text: str, scale: int) -> int:
    return len(text) * scale


class Chat(zc.GenServer, durable="typed job chats"):
    @zc.call
    def ask(self, text: str) -> str:
        self.answer.cancel()
        assert_type(self.answer.unfinished(), list[zc.JobInfo])
        self.answer.start(1)  # E: Argument 1 to "start" of "BoundJob" has incompatible type "int"
        return self.answer.start(text)

    @zc.call
    def write(self, text: str) -> bool:
        return bool(text)

    @zc.job
    async def answer(chat: Chat, text: str) -> int:
        assert_type(await zc.step("search", search, text, retries=3), list[str])
        assert_type(await zc.step("write", chat.write, text), bool)
        assert_type(await chat.write(text), bool)
        await zc.sleep("pause", 1.5)
        await zc.step("wrong", measure, text)  # E: Argument 2 to "step" has incompatible type
        return await zc.step("measure", measure, text, zc.current_job().attempt)


async def right(chats: zc.Workers[Chat]) -> None:
    assert_type(await chats["a"].answer.result(await chats["a"].ask("hi")), int)
    assert_type(await chats["a"].answer.list(), list[zc.JobInfo])
    await chats["a"].answer.cancel()
