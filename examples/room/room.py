"""Chat rooms with WebSockets and presence. Run ``python room.py``, and open http://127.0.0.1:8000 in two tabs.

Each web process is a node. A message reaches the tabs of all processes through a PubSub, and a Presence lists who is
in a room. A user leaves when the handler ends, or when its process dies.
"""

import asyncio
import sys
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

import uvicorn
from fastapi import FastAPI, Query, WebSocket, WebSocketDisconnect
from fastapi.responses import FileResponse

import zmqcluster as zc

HERE = Path(__file__).parent
Name = Annotated[str, Query(min_length=1, max_length=40)]

chat = zc.PubSub("room.chat")
online = zc.Presence("room.online", pubsub=chat)
app = FastAPI(lifespan=zc.client(chat, online))


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(HERE / "index.html")


@app.websocket("/socket")
async def visit(socket: WebSocket, room: Name, name: Name) -> None:
    if urlsplit(socket.headers.get("origin", "")).netloc != socket.headers.get("host"):
        return await socket.close()  # browsers let the pages of any site open a WebSocket
    await socket.accept()
    try:
        async with chat.listen(room) as messages, asyncio.TaskGroup() as tasks:
            online.track(room, name, pid=messages.pid)  # until this block ends
            tasks.create_task(forward(messages, socket, room))
            while True:
                chat.broadcast(room, {"name": name, "text": await socket.receive_text()})
    except* WebSocketDisconnect:
        pass


async def forward(messages, socket: WebSocket, room: str) -> None:
    async for message in messages:
        if isinstance(message, zc.Lagged):  # this browser reads too slowly, or a node was lost
            await socket.send_json({"lost": message.count})
        if isinstance(message, zc.Lagged | zc.PresenceDiff):
            message = {"online": {name: len(tabs) for name, tabs in online.list(room).items()}}
        await socket.send_json(message)


if __name__ == "__main__":
    port = int(sys.argv[1]) if len(sys.argv) > 1 else 8000
    uvicorn.run("room:app", app_dir=str(HERE), port=port, workers=2, ws_max_size=16_384)
