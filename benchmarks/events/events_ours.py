"""zmqcluster: the body of the response comes from ``zc.aevents``."""

from fastapi.responses import StreamingResponse

import zmqcluster as zc
from benchmarks.events.load import serve_route, tokens


async def answer() -> StreamingResponse:
    events = await zc.aevents(tokens)
    return StreamingResponse(events, headers=events.headers)


if __name__ == "__main__":
    serve_route(answer)
