"""Scenarios of a server whose messages define its handlers. ``servers.exs`` runs the same on Elixir."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import zmqcluster as zc
from tests.support.elixir.steps import Step, reason_of, reason_text, settle
from tests.support.running import arriving


class Server(zc.GenServer):
    """Reports each message to its observer, and then does what the message says."""

    def init(self, observer: zc.Pid, traps: bool) -> None:
        self.observer = observer
        self.asking: zc.Call | None = None
        zc.trap_exits(traps)

    def report(self, event: str) -> None:
        zc.send(self.observer, event)

    def handle_call(self, request: Step, caller: zc.Call) -> Any:
        self.report(f"call {request[0]}")
        self.asking = caller
        return self.follow(request, True)

    def handle_cast(self, request: Step) -> Any:
        self.report(f"cast {request[0]}")
        return self.follow(request, False)

    def handle_continue(self, value: Step) -> Any:
        self.report(f"continue {value[0]}")
        return self.follow(value, False)

    def handle_info(self, message: Any) -> Any:
        if isinstance(message, list):
            self.report(f"info {message[0]}")
            return self.follow(message, False)
        return self.report("timeout" if message is zc.TIMEOUT else f"signal {reason_text(message.reason)}")

    def terminate(self, reason: Any) -> None:
        self.report(f"terminate {reason_text(reason)}")

    def follow(self, plan: Step, is_call: bool) -> Any:
        match plan:
            case ["value" | "nothing" as kind, *rest]:
                timeout_s = rest[0] / 1000 if rest else None
                has_value = kind == "value" and is_call
                return zc.Reply("value", timeout_s=timeout_s) if has_value else zc.NoReply(timeout_s=timeout_s)
            case ["continue", following, replies]:
                return zc.Continue(following, reply="first") if replies and is_call else zc.Continue(following)
            case ["stop", reason, replies]:
                reason = reason_of(reason)
                return zc.Stop(reason, reply="last") if replies and is_call else zc.Stop(reason)
            case ["raise"]:
                raise RuntimeError("boo")
            case ["exit", reason]:
                zc.exit(reason_of(reason))
            case ["signal", reason]:
                zc.exit(zc.self(), reason_of(reason))
            case ["answer"] if self.asking is not None:
                asking, self.asking = self.asking, None
                with suppress(zc.AlreadyReplied):  # Elixir drops a second reply without an error
                    zc.reply(asking, "answer")
        return zc.NoReply()


async def replay_servers(scenario: list[Step]) -> list[str]:
    """The outcome of each step, and the events of the server."""
    zc.trap_exits()
    (traps,), *steps = scenario
    server = await Server.start_link(zc.self(), traps)
    await settle()
    lines = []
    for step in steps:
        outcome = await run_step(step, server) if zc.is_alive(server.pid) else "dead"
        await settle()
        events = [
            f"exit {reason_text(each.reason)}" if isinstance(each, zc.Exit) else each for each in await arriving(0)
        ]
        if not traps and step == ["signal", "shutdown"] and outcome == "ok":
            events.remove("terminate shutdown")  # on purpose, and unlike OTP, that needs no trap_exits
        lines.append(f"{outcome} {{{', '.join(events)}}}")
    return lines


async def run_step(step: Step, server: Server) -> str:
    try:
        match step:
            case ["call", plan]:
                return f"ok({await zc.call(server, plan, 0.35)})"
            case ["stop", reason]:
                await zc.stop(server, reason_of(reason), 0.35)
            case ["casts", *plans]:
                for plan in plans:
                    zc.cast(server, plan)
            case ["send", plan]:
                zc.send(server, plan)
            case ["signal", reason]:
                zc.exit(server.pid, reason_of(reason))
    except zc.CallTimeout:
        return "exit(timeout)"
    except zc.ServerExited as ended:
        return f"exit({reason_text(ended.reason)})"
    return "ok"
