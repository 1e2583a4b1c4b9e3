"""What type checkers know of ``enqueue`` and ``consume``. A line with ``# E: text`` is an error, and no other line is.

Not run: ``test_typing.py`` gives it to mypy --strict and to pyright.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import assert_type

import zmqcluster as zc


@dataclass
class Document:
    text: str


def process(message: zc.Message[Document]) -> None:
    assert_type(message.id, str)
    assert_type(message.tries, int)


async def record(message: zc.Message[Document | str]) -> None:
    print(message.value)


def takes_the_value(document: Document) -> None:
    print(document.text)


def blocking() -> None:
    bus = zc.Bus("documents", store="documents.db")
    try:
        assert_type(bus.enqueue("new", Document(""), headers={"tenant": "a"}, keep_s=60, timeout_s=None), str)
    except zc.EnqueueError as error:
        assert_type(error.may_be_stored, bool)
        bus.enqueue("new", Document(""), id=error.id)
    bus.enqueue("new", Document(""), id=17)  # E: Argument "id"
    bus.consume("new", process, Document, queue="workers", concurrency=4, retries=0, timeout_s=1.5).stop()
    bus.consume(["new", "done"], record, Document | str, queue="audit", ordered=True, past_s=0)
    bus.consume("new", lambda message: message.value.text, Document, queue="workers")
    bus.consume("new", print, queue="workers")
    bus.consume("new", process, Document)  # E: No overload variant
    bus.consume("new", process, Document, queue="workers", latest=True)  # E: No overload variant
    bus.consume("new", takes_the_value, Document, queue="workers")  # E: Argument 2


async def asynchronous() -> None:
    bus = zc.AsyncBus("documents", store=Path("documents.db"))
    assert_type(await bus.enqueue("new", Document("")), str)
    bus.enqueue("new", Document(""))  # E: Value of type
    bus.consume("new", process, Document, queue="workers")  # E: Value of type
    await bus.consume("new", lambda message: message.value.text, Document, queue="workers")
    member = await bus.consume("new", record, queue="audit")
    await member.stop()
