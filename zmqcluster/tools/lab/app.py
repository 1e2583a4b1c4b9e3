"""Web application of the lab: the page, the programs that it can choose from, and ``POST run``."""

import json
from collections.abc import Mapping
from pathlib import Path

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route

from zmqcluster.errors import ConfigError
from zmqcluster.tools.lab.programs import Program
from zmqcluster.tools.lab.run_process import run_in_process
from zmqcluster.tools.lab.script import parse_script
from zmqcluster.tools.web.pages import page_app

PAGE = Path(__file__).parent / "page"
SCRIPT_BYTES_MAX = 20_000


def lab_app(programs: Mapping[str, Program], nodes: int) -> Starlette:
    """Return the application. The page chooses one of ``programs`` by its key, and can run no other."""

    async def list_programs(_: Request) -> Response:
        shown = [{"key": key, "title": each.title, "choice": each.choice} for key, each in programs.items()]
        return JSONResponse({"programs": shown})

    async def run(request: Request) -> Response:
        """Answer with a line of JSON for each progress report. When the page leaves, the run ends."""
        try:
            script = parse_script(json.loads(await _body(request)), nodes)
            if script.program not in programs:
                raise ConfigError(f"program is one of {', '.join(programs)}")
        except (ConfigError, ValueError, RecursionError) as error:
            return PlainTextResponse(str(error), 422)
        return StreamingResponse(
            run_in_process(programs[script.program].path, script), media_type="application/x-ndjson"
        )

    return page_app(PAGE, [Route("/programs", list_programs), Route("/run", run, methods=["POST"])])


async def _body(request: Request) -> bytes:
    body = b""
    async for part in request.stream():
        body += part
        if len(body) > SCRIPT_BYTES_MAX:
            raise ConfigError(f"a script has at most {SCRIPT_BYTES_MAX} bytes")
    return body
