"""What mypy knows of limits. A line with ``# E: text`` is an error there, and no other line is.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

from typing import assert_type
from uuid import uuid4

import zmqcluster as zc

models = zc.Limit("models", running=50, running_per_group=5, rate=(600, 60.0))
exports = zc.Limit("exports", running=4)


async def ask_model(text: str) -> str:
    return text


class Question(zc.GenServer, durable="typed limited questions"):
    @zc.job(limit=exports)
    async def answer(question: Question, text: str) -> str:
        assert_type(await zc.step("count", len, text, limit=models), int)
        return await zc.step("ask", ask_model, text, retries=3, limit=models(group=uuid4(), priority=1, cost=0.5))

    @zc.job(limit=lambda tenant, *_: exports(group=tenant))
    async def export(question: Question, tenant: str, year: int) -> int:
        return year


questions = zc.Workers(Question)


async def main() -> None:
    await zc.Supervisor.start_link([models, questions])
    zc.client(models, questions)
    assert_type(await questions["a"].answer.result(await questions["a"].answer.start("hello")), str)
    assert_type(await questions["a"].export.result(await questions["a"].export.start("acme", 2020)), int)
    await questions["a"].export.start("acme", "2020")  # E: Argument 2
    await models.set(running=0, rate=None)
    await models.set(running="0")  # E: Argument "running"
    await models.reset()
    assert_type((await models.status()).backlog, int)
