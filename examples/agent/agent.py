"""A chat agent whose answers survive ``kill -9``: a worker for each conversation, and FastAPI in front."""

import asyncio
import os
from collections.abc import AsyncIterator
from itertools import pairwise
from pathlib import Path
from typing import Annotated

from fastapi import Body, FastAPI, Header, responses

import zmqcluster as zc

Event = tuple[str, str]  # a kind and a text


async def model(history: list[Event], ticket: str) -> AsyncIterator[str]:  # PUT A REAL MODEL HERE
    boast = "Kill my node while I am writing, and another node gives you the whole answer, without a second ticket."
    for word in f"You wrote “{history[-1][1]}”, so I have opened {ticket[:13]}. {boast}".split():
        await asyncio.sleep(float(os.environ.get("SECONDS_PER_WORD", 0.3)))
        yield f"{word} "


def open_ticket(question: str) -> str:
    ticket = Path(f"ticket-{zc.step_key()}.txt")  # an interrupted step runs again, with the same key
    ticket.write_text(question, encoding="utf-8")
    return ticket.name


class Chat(zc.GenServer, durable="agent chats"):
    events: zc.Log[Event]

    @zc.call
    async def ask(self, question: str) -> None:
        self.answer.cancel()  # the one that may still be running
        self.events.append(("user", question))
        said = [event for event in await self.events.last(5_000) if event[0] in ("user", "assistant")]
        answered = [event for pair in pairwise(said) if pair[1][0] == "assistant" != pair[0][0] for event in pair]
        self.answer.start([*answered[-18:], said[-1]])  # the job is committed with the question

    @zc.job
    async def answer(chat: "Chat", history: list[Event]) -> None:  # after a kill, another node runs it from here
        async def reply(ticket: str) -> str:
            chat.write("tool", ticket)  # the page drops what an earlier attempt has written
            text = ""
            async for token in model(history, ticket):
                chat.write("token", token)
                text += token
            return text

        try:
            ticket = await zc.step("ticket", open_ticket, history[-1][1])  # a finished step returns its saved result
            text = await zc.step("reply", reply, ticket)
            await zc.step("save", chat.write, "assistant", text)
        except Exception:
            await zc.step("give up", chat.write, "stopped", "The answer failed.")
            raise

    @zc.cast
    def write(self, kind: str, text: str) -> None:
        self.events.append((kind, text))

    @zc.call
    def cancel(self) -> None:
        self.answer.cancel()
        self.events.append(("stopped", "Stopped."))

    @zc.call(read_only=True)
    def status(self) -> dict[str, object]:
        return {"answering": bool(self.answer.unfinished()), "node": zc.node().name, "pid": os.getpid()}


chats = zc.Workers(Chat)
cluster = zc.client(chats)
app = FastAPI(lifespan=cluster)
app.add_exception_handler(zc.NoMember, lambda request, error: responses.Response(status_code=503))
app.frontend("/", directory="static")


@app.get("/chats/{key}")
async def status(key: str) -> dict[str, object]:
    return await chats[key].status()


@app.put("/chats/{key}/questions/{question_id}")
async def ask(key: str, question_id: str, question: Annotated[str, Body(min_length=1, max_length=2_000)]) -> None:
    await chats[key].ask.once(question_id)(question)


@app.delete("/chats/{key}/answer")
async def cancel(key: str) -> None:
    await chats[key].cancel()


@app.get("/chats/{key}/events")
async def follow(key: str, after: str = "", last_event_id: Annotated[str, Header()] = "") -> responses.Response:
    events = await cluster.aevents(chats[key].events.follow, after=last_event_id or after)
    return responses.StreamingResponse(events, headers=events.headers)
