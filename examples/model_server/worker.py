"""Serves the model. Each step computes the next word of all open answers, and an answer can join at any step."""

import asyncio
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import model
from contract import BadPrompt, Token

import zmqcluster as zc

BATCH_SIZE_MAX = 8


@dataclass(eq=False)
class Answer:
    words: list[str]
    length_max: int
    tokens: asyncio.Queue[Token | Exception | None] = field(default_factory=asyncio.Queue)  # None ends the answer


class Batch:
    def __init__(self) -> None:
        self._answers: set[Answer] = set()
        self._has_answers = asyncio.Event()

    async def generate(self, prompt: str, *, tokens_max: int = 200) -> AsyncIterator[Token]:
        words = prompt.split()
        if not 0 < len(words) < model.CONTEXT_WORDS_MAX:
            raise BadPrompt(f"a prompt has 1 to {model.CONTEXT_WORDS_MAX - 1} words, not {len(words)}")
        answer = Answer(words, min(len(words) + tokens_max, model.CONTEXT_WORDS_MAX))
        self._answers.add(answer)
        self._has_answers.set()
        try:
            while (token := await answer.tokens.get()) is not None:
                if isinstance(token, Exception):
                    raise token
                yield token
        finally:  # also if the client has left
            self._answers.discard(answer)

    async def run(self) -> None:
        while await self._has_answers.wait():
            self._has_answers.clear()
            while self._answers:
                await self._step(list(self._answers))

    async def _step(self, answers: list[Answer]) -> None:
        try:  # in a thread, so that the event loop keeps sending tokens
            words = await asyncio.to_thread(model.next_words, [answer.words for answer in answers])
        except Exception as error:
            for answer in answers:
                self._end(answer, error)
            return
        for answer, word in zip(answers, words, strict=True):
            if word is None or len(answer.words) >= answer.length_max:
                self._end(answer, None)
            else:
                answer.words.append(word)
                answer.tokens.put_nowait(Token(word, os.getpid(), len(answers)))

    def _end(self, answer: Answer, error: Exception | None) -> None:
        self._answers.discard(answer)
        answer.tokens.put_nowait(error)


async def main() -> None:
    batch = Batch()
    async with asyncio.TaskGroup() as tasks:
        steps = tasks.create_task(batch.run())
        async with zc.AsyncBus("models") as bus:  # the end of this block lets the open answers finish
            await bus.serve("generate", batch.generate, concurrency=BATCH_SIZE_MAX, raises=BadPrompt)
            print("the model is ready", flush=True)
            await bus.wait()
        steps.cancel()


if __name__ == "__main__":
    asyncio.run(main())
