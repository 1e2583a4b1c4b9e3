"""The last release does the work that a tracing node has stored, and hands the rest back with its trace."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

PROGRAM = """
import asyncio, json, os, sys
import zmqcluster as zc

PHASE, seen = sys.argv[1], {}
if PHASE != "old":
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    trace.set_tracer_provider(TracerProvider())
    zc.trace_calls()

def note(place):
    seen[place] = 0 if PHASE == "old" else trace.get_current_span().get_span_context().trace_id

async def finish_in(phase, place):
    if phase != PHASE:
        await asyncio.Event().wait()
    note(place)

class Order(zc.GenServer, durable="orders"):
    @zc.call
    def place(self):
        self.short.start()
        self.long.start()
        orders["other"].tell.on_commit()
        zc.set_alarm("alarm", 0.1)
        zc.set_alarm("tick", every_s=0.1)
        zc.set_alarm("moved", 3600)

    @zc.call
    def move(self):
        zc.set_alarm("moved", 0.1)

    @zc.cast
    async def tell(self):
        await finish_in("old", "letter")

    @zc.job
    async def short(order):
        await zc.step("only", finish_in, "old", "short")

    @zc.job
    async def long(order):
        await zc.step("first", finish_in, "old", "first")
        note("saved")
        await zc.step("second", finish_in, "again", "second")

    async def handle_info(self, alarm):
        await finish_in({"alarm": "old", "moved": "again", "tick": PHASE}[alarm.name], alarm.name)

orders = zc.Workers(Order)

async def main():
    await zc.Supervisor.start_link([orders])
    if PHASE == "new":
        with trace.get_tracer("web").start_as_current_span("view"):
            note("view")
            await orders["ada"].place.within(None)()
    while not seen.keys() >= set(sys.argv[2:]):
        await asyncio.sleep(0.01)
    if PHASE == "old":
        await orders["ada"].move.within(None)()
    print(json.dumps(seen), flush=True)
    os._exit(0)

zc.run(main, store="state.db")
"""


def test_traced_work_survives_a_rollback_and_an_upgrade(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)

    def run(python: str, phase: str, *places: str) -> dict[str, int]:
        """Kill the node when it has been in these places, and return the trace id of each."""
        command = [python, "shop.py", phase, *places]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=40)
        logged = [line for line in done.stderr.splitlines() if "migrations, of a later release" not in line]
        assert (done.returncode, logged) == (0, [])
        return dict(json.loads(done.stdout))

    trace_id = run(NEW, "new")["view"]
    run(OLD, "old", "letter", "alarm", "tick", "short", "saved")
    seen = run(NEW, "again", "second", "moved", "tick")
    assert (seen["second"], seen["moved"]) == (trace_id, 0)
    assert seen["tick"] not in (0, trace_id)
