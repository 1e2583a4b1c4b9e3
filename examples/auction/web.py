"""The web server of the auction house. It runs no workers, and reaches them only through the Bus."""

import asyncio
from collections.abc import AsyncIterable
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any

from auction import ROOMS, Bid, Board
from fastapi import Body, FastAPI, HTTPException, Request, WebSocket, WebSocketDisconnect
from fastapi.responses import FileResponse, JSONResponse

import zmqcluster as zc

bus = zc.AsyncBus("auction")
app = FastAPI(lifespan=bus)


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))


@app.post("/rooms/{room}/bids")
async def bid(
    room: str,
    lot: Annotated[int, Body(ge=1, le=10**9)],
    bidder: Annotated[str, Body(min_length=1, max_length=40)],  # TAKE THIS FROM A REAL LOGIN
    price: Annotated[int, Body(ge=1, le=10**9)],
) -> None:
    if room not in ROOMS:
        raise HTTPException(404, "there is no such room")
    await bus.request(f"bid.{room}", Bid(lot, bidder, price))


@app.get("/settled")
async def settled() -> Any:
    return await bus.request("settled")


@app.exception_handler(zc.ClusterError)
async def failed_request(request: Request, error: zc.ClusterError) -> JSONResponse:
    if isinstance(error, zc.RemoteError) and error.kind.endswith("BidRefused"):
        return JSONResponse({"detail": error.text}, 409)
    return JSONResponse({"detail": "no answer; it is safe to try again"}, 503)


@app.websocket("/boards")
async def watch(socket: WebSocket) -> None:
    async def forward(boards: AsyncIterable[zc.Message[Board]]) -> None:
        async for board in boards:
            await socket.send_json({"room": board.topic.removeprefix("boards."), **asdict(board.value)})

    try:
        async with bus.subscribe("boards.*", Board, latest=True) as boards, asyncio.TaskGroup() as tasks:
            await socket.accept()
            tasks.create_task(forward(boards))
            while True:
                await socket.receive_text()  # raises when the browser leaves
    except* WebSocketDisconnect:
        pass
