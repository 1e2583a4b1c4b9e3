"""Sends the tokens of an answer to the client as server-sent events."""

from collections.abc import AsyncIterator

import contract
from fastapi import FastAPI, Query, Request
from fastapi.responses import JSONResponse, StreamingResponse

import zmqcluster as zc

bus = zc.AsyncBus("models")
generate = bus.proxy("generate", contract.generate, raises=contract.BadPrompt)
app = FastAPI(lifespan=bus)


async def answer(prompt: str, tokens_max: int) -> AsyncIterator[contract.Token]:
    async with generate(prompt, tokens_max=tokens_max) as tokens:
        async for token in tokens:
            yield token


@app.get("/generate")
async def stream_answer(prompt: str, tokens_max: int = Query(200, ge=1, le=500)) -> StreamingResponse:
    events = await zc.aevents(answer, prompt, tokens_max)
    return StreamingResponse(events, headers=events.headers)


@app.exception_handler(contract.BadPrompt)
async def bad_prompt(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, 422)


@app.exception_handler(zc.NoMember)
@app.exception_handler(zc.NoConnectionError)  # the worker was lost before its first token
@app.exception_handler(zc.CallTimeout)  # and its subclass, Overloaded
async def busy(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"detail": "no worker is free, try again"}, 503, headers={"Retry-After": "1"})
