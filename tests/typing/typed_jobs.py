"""What mypy knows of jobs. A line with ``# E: text`` is an error there, and no other line is.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

import asyncio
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
        self.answer.start(1)  # E: Argument 1 to "__call__" of "StartCommand" has incompatible type "int"
        return self.answer.start(text)

    @zc.call
    def write(self, text: str) -> bool:
        return bool(text)

    @zc.call
    def approve(self, other: Chat) -> bool:
        self.answer.start("hi")
        self.answer.signal("seen")
        other.answer.start.on_commit(text="hi")
        other.answer.signal.on_commit.after(5)("seen", job_id="id")
        other.answer.start.on_commit(1)  # E: Argument 1
        self.answer.retry("id")  # E: Value of type "Coroutine[Any, Any, bool]" must be used
        if not self.answer.accept():
            return self.answer.start("hi")  # E: Incompatible return value type
        return self.answer.signal("approval", True)

    @zc.job
    async def answer(chat: Chat, text: str) -> int:
        assert_type(await zc.step("search", search, text, retries=3), list[str])
        assert_type(await zc.step("write", chat.write, text), bool)
        assert_type(await chat.write(text), bool)
        assert_type(await zc.step("child", chat.answer.start, text), str)
        assert_type(await zc.step("slowly", search, text, backoff=lambda _, number: 2.5 * number), list[str])
        await zc.step("never", search, text, backoff=5)  # E: No overload variant of "step"
        await zc.sleep("pause", 1.5)
        await zc.step("wrong", measure, text)  # E: Argument 2 to "step" has incompatible type
        return await zc.step("measure", measure, text, zc.current_job().attempt)


async def right(chats: zc.Workers[Chat]) -> None:
    assert_type(await chats["a"].answer.result(await chats["a"].ask("hi")), int)
    assert_type(await chats["a"].answer.list(), list[zc.JobInfo])
    await chats["a"].answer.cancel()


async def commands(chat: Chat) -> None:
    assert_type(await chat.answer.start("hi"), str)
    assert_type(await asyncio.create_task(chat.answer.start("hi")), str)
    assert_type(await chat.answer.start.once("key").within(5)(text="hi"), str)
    assert_type(await chat.answer.start.enqueue("hi"), None)
    assert_type(await chat.answer.signal("approval", True, job_id="id"), bool)
    assert_type(await chat.answer.signal.once("event")("approval"), bool)
    assert_type(await chat.answer.cancel.within(5)("id"), None)
    assert_type(await chat.answer.accept(), bool)
    assert_type(await chat.answer.retry("id", from_step="search", force=True), bool)
    assert_type(await chat.answer.discard("id"), bool)
    await chat.answer.start.once("key")(1)  # E: Argument 1
    await chat.answer.signal.enqueue("approval", job="id")  # E: Unexpected keyword argument "job"
    await chat.answer.cancel(1)  # E: Argument 1
    await chat.answer.retry()  # E: Missing positional argument "job_id"
