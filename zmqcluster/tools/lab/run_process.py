"""Runs scripts of the lab, each in a process of its own: a program of the user may change what it likes, or never end.

    server ──first run──> fork server, which has imported all that a run needs ──fork──> process of one run

The fork server saves the half second that these imports take.
"""

import asyncio
import json
import multiprocessing
import resource
import signal
from collections.abc import AsyncGenerator
from multiprocessing.connection import Connection

from zmqcluster.tools.lab import watched_run
from zmqcluster.tools.lab.script import Script

LATE_S = 5  # the process ends itself at its limits, unless compiled code blocks it

_processes = multiprocessing.get_context("forkserver")
_processes.set_forkserver_preload([watched_run.__name__])


async def run_in_process(path: str, script: Script) -> AsyncGenerator[str]:
    """Run the program ``path`` with a script. Yield lines of JSON: its progress, and finally the answer.

    When the iteration is cancelled or closed, the process is killed.
    """
    receiver, sender = _processes.Pipe(duplex=False)
    process = _processes.Process(target=_run, args=(sender, path, script), daemon=True)
    starting = asyncio.ensure_future(asyncio.to_thread(process.start))  # the first one waits for the fork server
    too_late = None
    try:
        await asyncio.shield(starting)
        sender.close()
        too_late = asyncio.get_running_loop().call_later(watched_run.SECONDS_MAX + LATE_S, process.kill)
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


def _run(sender: Connection, path: str, script: Script) -> None:
    """The new process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C ends the server, and that ends this process
    seconds = watched_run.CPU_S_MAX + LATE_S
    resource.setrlimit(resource.RLIMIT_CPU, (seconds, seconds + 1))  # first SIGXCPU, then SIGKILL
    watched_run.run_watched(sender, path, script)
