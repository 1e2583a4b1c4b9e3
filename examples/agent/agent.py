"""A chat agent whose answers survive ``kill -9``: a worker for each conversation, and FastAPI in front."""

import os
from collections.abc import AsyncIterable
from itertools import pairwise
from pathlib import Path
from typing import Annotated

import pydantic_ai as ai
from fastapi import Body, FastAPI, Header, HTTPException, responses
from scripted import scripted_model

import zmqcluster as zc
from zmqcluster.pydantic_ai import JobDurability

Event = tuple[str, str]  # a kind and a text


def open_ticket(problem: str) -> str:
    """Open a support ticket for the user's problem, and return its name."""
    ticket = Path(f"ticket-{zc.step_key()}.txt")  # an interrupted step runs again, with the same key
    ticket.write_text(problem, encoding="utf-8")
    return ticket.name


async def show(context: ai.RunContext[Chat], events: AsyncIterable[ai.AgentStreamEvent]) -> None:
    async for event in events:
        match event:
            case ai.FunctionToolResultEvent(part=ai.ToolReturnPart(content=str(ticket))):
                context.deps.write("tool", ticket)
            case ai.PartStartEvent(part=ai.TextPart(text), origin=origin) if origin:
                context.deps.write("try", f"{origin.run_step} {origin.execution_attempt}")
                context.deps.write("token", text)
            case ai.PartDeltaEvent(delta=ai.TextPartDelta(text)):
                context.deps.write("token", text)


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
    async def answer(chat: Chat, history: list[Event]) -> None:  # after a kill, another node runs it from here
        messages = [
            ai.ModelRequest.user_text_prompt(text) if kind == "user" else ai.ModelResponse([ai.TextPart(text)])
            for kind, text in history[:-1]
        ]
        try:  # a finished request or tool call returns its saved result
            result = await agent.run(history[-1][1], message_history=messages, deps=chat)
            await zc.step("save", chat.write, "assistant", result.output)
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


agent = ai.Agent(
    ai.models.infer_model(os.environ.get("AGENT_MODEL") or scripted_model),
    name="support",
    instructions="You are a support agent. Open a ticket for each new problem, and answer briefly in plain text.",
    deps_type=Chat,
    tools=[open_ticket],
    capabilities=[JobDurability(retries=2, event_stream_handler=show)],
)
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
    try:
        await chats[key].ask.once(question_id)(question)
    except zc.KeyReused:
        raise HTTPException(409, "another question has this id") from None


@app.delete("/chats/{key}/answer")
async def cancel(key: str) -> None:
    await chats[key].cancel()


@app.get("/chats/{key}/events")
async def follow(key: str, after: str = "", last_event_id: Annotated[str, Header()] = "") -> responses.Response:
    events = await cluster.aevents(chats[key].events.follow, after=last_event_id or after)
    return responses.StreamingResponse(events, headers=events.headers)
