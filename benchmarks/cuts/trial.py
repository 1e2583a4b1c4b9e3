"""A trial: one contender at one rate, in a network lab of its own, through a series of cuts.

Host a has the publisher, and a server if it needs one. Host b has the subscriber.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from benchmarks.cuts.outcome import Arrival, Outcome, outcome_of
from tests.support.netlab import Lab

ROOT = Path(__file__).parents[2]
POLL_S = 0.2
SETTLE_S = 2.0  # for stragglers, and so that each cut meets a healthy connection
WAIT_S_MAX = 180.0  # TCP waits up to 120 s between two retransmissions
JOBS = {"serve": "a", "publish": "a", "subscribe": "b"}  # with their hosts


class Contender(NamedTuple):
    title: str
    library: str  # its programs are in cuts_<library>.py
    settings: str


class TrialFailed(Exception):
    """A program has ended, or the subscriber has not caught up."""


class Trial:
    """Starts the lab and its programs, which end with ``stack``."""

    def __init__(self, contender: Contender, rate: int, stack: ExitStack) -> None:
        self._contender = contender
        self._rate = rate
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="zc-")))
        self._lab = stack.enter_context(Lab(2))
        self._cookie = secrets.token_hex(16)
        jobs = [job for job in JOBS if job != "serve" or contender.library == "nats"]
        self._programs = {job: self._start(job, stack) for job in jobs}
        self._log = stack.enter_context((self._folder / "subscribe.out").open())
        self._unfinished_line = ""
        self._arrivals: list[Arrival] = []
        self._notices: list[int] = []

    def _start(self, job: str, stack: ExitStack) -> subprocess.Popen[bytes]:
        module = f"benchmarks.cuts.cuts_{self._contender.library}"
        role = [job, self._contender.settings, self._lab["a"].address, str(self._rate)]
        command = [*self._lab[JOBS[job]].prefix, sys.executable, "-m", module, *role]
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self._folder),
            "ZMQCLUSTER_RUN_DIR": str(self._lab.run_dir),
            "ZMQCLUSTER_COOKIE": self._cookie,
        }
        with (self._folder / f"{job}.out").open("w") as output, (self._folder / f"{job}.err").open("w") as errors:
            program = subprocess.Popen(command, cwd=ROOT, env=environment, stdout=output, stderr=errors)
        stack.enter_context(program)
        stack.callback(program.kill)
        return program

    async def await_steady_flow(self) -> None:
        """Return when the subscriber has got a fresh message, and another one ``SETTLE_S`` later."""
        await self._await_fresh(time.monotonic())
        await self._await_fresh(time.monotonic() + SETTLE_S)

    async def cut(self, cut_s: float) -> Outcome:
        """Cut the network during a steady flow, and return when that is steady again."""
        self._read_log()
        self._arrivals = self._arrivals[-1:]
        self._notices.clear()
        self._lab.cut("a", "b")
        began_s = time.monotonic()
        await asyncio.sleep(cut_s)
        self._lab.heal()
        healed_s = time.monotonic()
        await self.await_steady_flow()
        return outcome_of(self._arrivals, self._notices, self._rate, began_s, healed_s)

    async def _await_fresh(self, since_s: float) -> None:
        while not any(arrival.is_fresh(self._rate, since_s) for arrival in self._read_log()):
            for job, program in self._programs.items():
                if program.poll() is not None:
                    errors = (self._folder / f"{job}.err").read_text()
                    raise TrialFailed(f"{job} has ended with exit code {program.returncode}\n{errors}")
            if time.monotonic() > since_s + WAIT_S_MAX:
                raise TrialFailed(f"the subscriber has not caught up in {WAIT_S_MAX:.0f} s")
            await asyncio.sleep(POLL_S)

    def _read_log(self) -> list[Arrival]:
        """Take in the new lines of the subscriber, and return the arrivals among them."""
        *lines, self._unfinished_line = (self._unfinished_line + self._log.read()).split("\n")
        arrivals = []
        for kind, number, at_s in map(str.split, lines):
            if kind == "message":
                arrivals.append(Arrival(int(number), float(at_s)))
            else:
                self._notices.append(int(number))
        self._arrivals += arrivals
        return arrivals
