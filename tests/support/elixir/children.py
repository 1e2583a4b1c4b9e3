"""Scenarios of a dynamic supervisor. ``children.exs`` runs the same on Elixir, with equal output."""

from __future__ import annotations

import asyncio
from typing import Any

import zmqcluster as zc
from tests.support.elixir.steps import Step, reason_of, reason_text, settle
from tests.support.running import arriving


class Child(zc.GenServer):
    """Its arguments define the results of its inits, and how it ends. The first is the supervisor's extra argument."""

    stops_itself = False

    def init(self, observer: zc.Pid, id: str, inits: list[str], stops: str, starts: list[None]) -> Any:
        self.observer, self.id, self.stops = observer, id, stops
        starts.append(None)
        outcome = inits[min(len(starts), len(inits)) - 1]
        zc.send(observer, ("inits", id, zc.self(), outcome))
        zc.trap_exits(stops != "at_once")
        match outcome:
            case "ok":
                return None
            case "ignore":
                return zc.Ignore()
        return zc.Stop(reason_of(outcome))

    def handle_cast(self, request: Any) -> zc.Stop:
        self.stops_itself = True
        return zc.Stop(request)

    async def terminate(self, reason: Any) -> None:
        if self.stops == "at_once" and not self.stops_itself:
            return  # on purpose, and unlike OTP, a graceful stop also calls this method without trap_exits
        if self.stops == "slowly":
            await asyncio.sleep(0.06)
        zc.send(self.observer, ("ends", self.id, reason_text(reason)))


async def replay_children(scenario: list[Step]) -> list[str]:
    """The outcome of each step, the events of the children, and their number after the step."""
    zc.trap_exits()
    (max_children, max_restarts), *steps = scenario
    supervisor = await zc.DynamicSupervisor.start_link(
        max_children=max_children, max_restarts=max_restarts, max_seconds=1000, extra_arguments=(zc.self(),)
    )
    pids: dict[str, zc.Pid] = {}
    await settle()
    lines = []
    for step in steps:
        outcome = await run_step(step, supervisor, pids) if zc.is_alive(supervisor.pid) else "gone"
        await settle()
        events = [event_text(message, pids) for message in await arriving(0)]
        lines.append(f"{outcome} {{{', '.join(events)}}} {await counts_text(supervisor)}")
    return lines


async def run_step(step: Step, supervisor: zc.DynamicSupervisor, pids: dict[str, zc.Pid]) -> str:
    if step[0] != "start" and step[1] not in pids:
        return "never started"
    try:
        match step:
            case ["start", id, restart, shutdown, inits, stops]:
                shutdown_s = 0 if shutdown == "brutal_kill" else shutdown / 1000
                spec = zc.ChildSpec(id, Child, (id, inits, stops, []), restart=restart, shutdown_s=shutdown_s)
                return "ignore" if await supervisor.start_child(spec) is None else "ok"
            case ["terminate", id]:
                await supervisor.terminate_child(pids[id])
            case ["die", id, reason]:
                zc.cast(pids[id], reason_of(reason))
            case ["signal", id, reason]:
                zc.exit(pids[id], reason_of(reason))
    except zc.StartFailed as failed:
        return f"failed({reason_text(failed.reason)})"
    except zc.MaxChildren:
        return "failed(max_children)"
    except zc.NoProcessError:
        return "failed(not_found)"
    return "ok"


def event_text(message: Any, pids: dict[str, zc.Pid]) -> str:
    match message:
        case ("inits", id, pid, outcome):
            pids[id] = pid
            return f"{id} inits {outcome}"
        case ("ends", id, reason):
            return f"{id} ends {reason}"
    is_limit = message.reason == zc.Shutdown("reached_max_restart_intensity")
    return f"exit {reason_text(zc.Shutdown() if is_limit else message.reason)}"


async def counts_text(supervisor: zc.DynamicSupervisor) -> str:
    try:
        counts = await supervisor.count_children()
    except zc.ProcessError:
        return "dead"
    return f"{counts['specs']},{counts['active']},{counts['workers']}"
