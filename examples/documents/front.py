from fastapi import FastAPI

import zmqcluster as zc

bus = zc.AsyncBus("documents", store="documents.db")
app = FastAPI(lifespan=bus)


@app.post("/documents", status_code=202)
async def submit(text: str) -> str:
    return await bus.enqueue("documents.new", text)  # its id, once it is on disk
