"""The baseline: a generator of the application formats the events."""

import json

from fastapi.responses import StreamingResponse

from benchmarks.events.load import serve_route, tokens


async def answer() -> StreamingResponse:
    events = (f"data: {json.dumps(token)}\n\n" async for token in tokens())
    return StreamingResponse(events, media_type="text/event-stream")


if __name__ == "__main__":
    serve_route(answer)
