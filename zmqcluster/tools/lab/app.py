"""Web application of the lab: the page, the programs that it can choose from, and ``POST run``."""

import asyncio
import json
import multiprocessing
import signal
from collections.abc import AsyncGenerator, Mapping
from pathlib import Path

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route

from zmqcluster.errors import ConfigError
from zmqcluster.tools.lab import watched_run
from zmqcluster.tools.lab.script import Program, Script, parse_script
from zmqcluster.tools.web.pages import page_app

PAGE = Path(__file__).parent / "page"
SCRIPT_BYTES_MAX = 20_000

_processes = multiprocessing.get_context("forkserver")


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


# --- each run has a process of its own: a program of the user may change what it likes, or never end
#
#     server ──first run──> fork server, which has imported all that a run needs ──fork──> process of one run
#
# The fork server saves the half second that these imports take.


_processes.set_forkserver_preload([watched_run.__name__])


async def run_in_process(path: str, script: Script) -> AsyncGenerator[str]:
    """Run the program ``path`` with a script. Yield lines of JSON: its progress, and finally the answer.

    When the iteration is cancelled or closed, the process is killed.
    """
    receiver, sender = _processes.Pipe(duplex=False)
    process = _processes.Process(target=watched_run.run_watched, args=(sender, path, script), daemon=True)
    starting = asyncio.ensure_future(asyncio.to_thread(process.start))  # the first one waits for the fork server
    too_late = None
    try:
        await asyncio.shield(starting)
        sender.close()
        too_late = asyncio.get_running_loop().call_later(watched_run.SECONDS_MAX + watched_run.LATE_S, process.kill)
        is_last = False
        while not is_last:
            is_last, text = await asyncio.to_thread(receiver.recv)
            yield f"{text}\n"
    except EOFError:
        await asyncio.to_thread(process.join)
        yield json.dumps({"frames": [], "story": [], "test": "", "problem": _problem(process.exitcode)}) + "\n"
    finally:
        if too_late is not None:
            too_late.cancel()
        starting.add_done_callback(lambda _: process.kill())


def _problem(exit_code: int | None) -> str:
    if exit_code in (-signal.SIGXCPU, -signal.SIGKILL):
        return "The run timed out while it was blocked in compiled code."
    return f"The program terminated the process of the run with exit code {exit_code}."
