"""Dashboard of the demo's nodes, in a process of its own."""

import asyncio
import os
import shlex
import sys
from asyncio.subprocess import DEVNULL, PIPE
from importlib.util import find_spec

from zmqcluster.demo.run import TICK_S, DemoRun


async def show_dashboard(run: DemoRun, cookie: str) -> None:
    """Serve the page as soon as the nodes run, and print its URL, until this task is cancelled.

    Without the extra ``zmqcluster[dashboard]`` print a command for a second terminal.
    """
    while not run.started_at:
        await asyncio.sleep(TICK_S)
    if find_spec("starlette") is None or find_spec("uvicorn") is None:
        python, run_dir = os.path.relpath(sys.executable), os.environ.get("ZMQCLUSTER_RUN_DIR", "")
        variables = f"ZMQCLUSTER_RUN_DIR={shlex.quote(run_dir)} ZMQCLUSTER_COOKIE={cookie}"
        run.on_note(f"in a second terminal: {variables} {shlex.quote(python)} -m zmqcluster ls --watch")
        return
    command = [sys.executable, "-m", "zmqcluster", "dashboard", run.nodes[0].name]
    environment = {**os.environ, "ZMQCLUSTER_COOKIE": cookie}
    server = await asyncio.create_subprocess_exec(*command, env=environment, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL)
    assert server.stdout is not None
    try:
        if address := (await server.stdout.readline()).decode().strip():
            run.on_note(f"see the workers move: {address}")
        await server.wait()
    finally:
        if server.returncode is None:
            server.terminate()
            await server.wait()
