"""Scenarios of supervision trees. ``trees.erl`` runs the same on OTP, with equal output."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from dataclasses import dataclass, field
from typing import Any

import zmqcluster as zc

Node = dict[str, Any]
Step = list[Any]

REASONS = {"normal": zc.Normal(), "shutdown": zc.Shutdown(), "retired": zc.Shutdown("retired"), "kill": zc.Kill()}
SHUTDOWNS_S = {"brutal_kill": 0.0, "infinity": None}
# Here the reason of these ends is Shutdown with a detail, in OTP it is only ``shutdown``.
ENDS_OF_SUPERVISORS = ("reached_max_restart_intensity", "auto_shutdown")


@dataclass(slots=True)
class World:
    """The state that the processes of one scenario share: their pids by id, and the process that gets the events."""

    observer: zc.Pid
    pids: dict[str, zc.Pid] = field(default_factory=dict)
    supervisors: set[str] = field(default_factory=set)
    starts: dict[str, int] = field(default_factory=dict)

    def report(self, event: str) -> None:
        zc.send(self.observer, event)


class Worker(zc.GenServer):
    """Its node defines the results of its inits, and how it ends."""

    stops_itself = False

    def init(self, world: World, node: Node) -> zc.Ignore | zc.Stop | None:
        self.world, self.node = world, node
        count = world.starts[node["id"]] = world.starts.get(node["id"], 0) + 1
        outcome = node["inits"][min(count, len(node["inits"])) - 1]
        world.report(f"{node['id']} inits {outcome}")
        zc.trap_exits(node["stops"] != "at_once")
        world.pids[node["id"]] = zc.self()
        if outcome == "ignore":
            return zc.Ignore()
        return None if outcome == "ok" else zc.Stop(reason_of(outcome))

    def handle_cast(self, request: Any) -> zc.Stop:
        self.stops_itself = True
        return zc.Stop(request)

    async def terminate(self, reason: Any) -> None:
        if self.node["stops"] == "at_once" and not self.stops_itself:
            return  # on purpose, and unlike OTP, a graceful stop also calls this method without trap_exits
        if self.node["stops"] == "slowly":
            await asyncio.sleep(0.06)
        self.world.report(f"{self.node['id']} ends {reason_text(reason)}")


class Tree(zc.Supervisor):
    """A supervisor with the children in its node."""

    async def init(self, world: World, node: Node) -> zc.Stop | None:  # type: ignore[override]
        world.report(f"{node['id']} starts")
        world.pids[node["id"]] = zc.self()
        world.supervisors.add(node["id"])
        return await super().init(
            [spec(world, child) for child in node["children"]],
            strategy=node["strategy"],
            max_restarts=node["intensity"],
            max_seconds=1000,
            auto_shutdown=node["auto_shutdown"],
        )


def spec(world: World, node: Node) -> zc.ChildSpec:
    shutdown = node["shutdown"]
    return zc.ChildSpec(
        node["id"],
        Tree if "children" in node else Worker,
        (world, node),
        restart=node["restart"],
        shutdown_s=SHUTDOWNS_S[shutdown] if isinstance(shutdown, str) else shutdown / 1000,
        significant=node["significant"],
    )


async def replay(tree: Node, steps: list[Step]) -> list[str]:
    """The outcome, the events and the tree after the start and after each step."""
    zc.trap_exits()
    world = World(zc.self())
    outcome = await outcome_of(Tree.start_link(world, tree))
    lines = [f"{'started' if outcome == 'ok' else outcome} {await events_and_tree(world)}"]
    for step in steps:
        lines.append(f"{await run_step(world, step)} {await events_and_tree(world)}")
    return lines


async def run_step(world: World, step: Step) -> str:
    """Run one step and return its outcome."""
    kind, id, detail = step
    pid = world.pids.get(id)
    if pid is None or not zc.is_alive(pid):
        return "dead"
    match kind:
        case "die":
            zc.cast(pid, reason_of(detail))
        case "signal":
            zc.exit(pid, reason_of(detail))
        case "start_child":
            return await outcome_of(Tree.at(pid).start_child(spec(world, detail)))
        case _:
            return await outcome_of(getattr(Tree.at(pid), kind)(detail))
    return "ok"


async def outcome_of(request: Awaitable[Any]) -> str:
    try:
        await request
    except zc.AlreadyStarted:
        return "running"
    except zc.ChildPresent as present:
        return present.state
    except zc.NotRegistered:
        return "not_found"
    except zc.StartFailed as failed:
        return f"failed {reason_text(failed.reason)}"
    return "ok"


async def events_and_tree(world: World) -> str:
    """Wait until all have finished; return the events, and the supervisors with their children."""
    await asyncio.sleep(0.4)
    events = []
    while zc.process_info(zc.self())["queued"]:  # type: ignore[index]
        message = await zc.receive()
        events.append(f"exit {reason_text(message.reason)}" if isinstance(message, zc.Exit) else message)
    return f"{{{', '.join(events)}}} {' '.join([await tree_of(world, id) for id in sorted(world.supervisors)])}"


async def tree_of(world: World, id: str) -> str:
    if not zc.is_alive(world.pids[id]):
        return f"{id} dead"
    children = await Tree.at(world.pids[id]).which_children()
    return f"{id}[{' '.join(sorted(f'{child.id}:{child.state}' for child in children))}]"


def reason_of(word: str) -> Any:
    return REASONS.get(word, word)


def reason_text(reason: Any) -> str:
    match reason:
        case zc.Shutdown(("failed_to_start_child", id, cause)):
            return f"{id}: {reason_text(cause)}"
        case zc.Shutdown(detail) if detail is not None and detail not in ENDS_OF_SUPERVISORS:
            return f"shutdown({detail})"
        case zc.Normal() | zc.Shutdown() | zc.Killed():
            return type(reason).__name__.lower()
    return str(reason)
