"""The default model, which needs no API key. It opens a ticket for each question, and then answers slowly."""

import asyncio
import json
import os
from collections.abc import AsyncIterator

from pydantic_ai import ModelMessage, ToolReturnPart, UserPromptPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

BOAST = "Kill my node while I am writing, and another node gives you the whole answer, without a second ticket."


async def stream(messages: list[ModelMessage], _: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    parts = [part for message in messages for part in message.parts]
    question = [part.content for part in parts if isinstance(part, UserPromptPart)][-1]
    if not isinstance(ticket := parts[-1], ToolReturnPart):
        yield {0: DeltaToolCall("open_ticket", json.dumps({"problem": question}))}
        return
    for word in f"You wrote “{question}”, so I have opened {ticket.content!s:.13}. {BOAST}".split():
        await asyncio.sleep(float(os.environ.get("SECONDS_PER_WORD", 0.3)))
        yield f"{word} "


scripted_model = FunctionModel(stream_function=stream)
