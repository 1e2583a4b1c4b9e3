"""The promises of requests and streams, as checks of the events of service_load.py.

Each check begins its error with the words on the left:

    ran twice         a request or a stream runs at most once, and not at all if its error says so
    wrong items       a stream gives the first items of its generator, and a request its own result
    false end         it ends, or raises the generator's error, only after all items
    needless error    any other error needs a trouble, a server's end, or the caller's own limit of time
    hangs             each call has an outcome in the end
    ran ahead         a generator is at most 200 items ahead of its reader
    not withdrawn     nothing begins once its server can know that the caller has gone
    outlived          a generator and a cancellable function end then
    cut off           any other function runs to its end, and so do these while their caller waits
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import Any

from tests.support.bus.delivery_checks import Checks
from tests.support.bus.delivery_record import Life
from tests.support.bus.service_load import FINISH, SCAN

AHEAD_MAX = 200
OWN_LIMITS = ("left", "TimeoutError", "CallTimeout")
DID_NOT_RUN = ("NoMember", "Overloaded", "UsageError")
LOST = ("NoConnectionError", "ServerExited")


@dataclass
class Run:
    server: Life
    began_s: float
    ended_s: float = inf
    outcome: str = ""
    yielded_count: int = 0


@dataclass
class Call:
    caller: Life
    key: str
    service: str
    arguments: list[Any]
    began_s: float
    ended_s: float = inf
    outcome: str = ""
    text: str = ""
    items: list[Any] = field(default_factory=list)
    runs: list[Run] = field(default_factory=list)

    def __repr__(self) -> str:
        times = f"{self.began_s:.3f} to {self.ended_s:.3f} s"
        return f"{self.key} ({self.service}{tuple(self.arguments)}, {times}, {self.outcome} {self.text}, {self.runs})"

    @property
    def gone_s(self) -> float:
        return min(self.ended_s, self.caller.ended_s)


def check_services(checks: Checks) -> list[Call]:
    """Return the calls that it has checked."""
    calls = _read_calls(checks)
    for call in calls:
        assert len(call.runs) <= 1, f"ran twice: {call}"
        assert call.gone_s < inf, f"hangs: {call}"
        _check_items(call)
        if call.ended_s < call.caller.open_until_s:
            _check_outcome(checks, call)
        for run in call.runs:
            _check_run(checks, call, run)
    return calls


def _read_calls(checks: Checks) -> list[Call]:
    calls: dict[str, Call] = {}
    for life in checks.lives:
        for time_s, *event in life.events:
            match event:
                case ["called", key, service, arguments]:
                    calls[key] = Call(life, key, service, arguments, time_s)
                case ["item", key, item]:
                    calls[key].items.append(item)
                case ["outcome", key, outcome, text] if not calls[key].outcome:
                    calls[key].ended_s = time_s
                    calls[key].outcome = outcome
                    calls[key].text = text
    for life in checks.lives:
        for time_s, *event in life.events:
            match event:
                case ["run", key]:
                    calls[key].runs.append(Run(life, time_s))
                case ["ran", key, outcome, yielded_count] if time_s <= life.ended_s:
                    run = calls[key].runs[-1]
                    run.ended_s = time_s
                    run.outcome = outcome
                    run.yielded_count = yielded_count
    return list(calls.values())


def _check_items(call: Call) -> None:
    is_stream = call.service == SCAN
    items = [[call.key, index] for index in range(call.arguments[0])] if is_stream else [call.key]
    assert call.items == items[: len(call.items)], f"wrong items: {call} got {call.items}"
    if call.outcome in ("returned", "RemoteError") and call.ended_s < call.caller.open_until_s:
        true_end = "returned" if call.outcome == "returned" else "PlannedError"
        has_ended_so = [each.outcome for each in call.runs] == [true_end]
        assert has_ended_so and call.items == items, f"false end: {call} got {len(call.items)} items"


def _check_outcome(checks: Checks, call: Call) -> None:
    assert not (call.runs and call.outcome in DID_NOT_RUN), f"ran twice: {call} did run, and may be repeated"
    servers = [each.server for each in call.runs] or [each for each in checks.lives if each.may_serve]
    if call.outcome in LOST:
        is_excused = any(_may_have_lost(checks, call, each) for each in servers)
    elif call.service == SCAN and call.outcome in DID_NOT_RUN and "zmqcluster 0.10" in call.text:
        is_excused = True  # a stream needs the same release at both ends
    elif call.outcome == "Overloaded":
        is_excused = "was not sent within timeout_s" in call.text
    else:
        is_excused = call.outcome in ("returned", "RemoteError", "NoMember", *OWN_LIMITS)
    assert is_excused, f"needless error: {call}"


def _may_have_lost(checks: Checks, call: Call, server: Life) -> bool:
    """A server that stops gracefully answers all that it was sent."""
    pair = checks.pairs[server, call.caller]
    is_running = server.started_s <= call.ended_s and (not pair.seen or pair.seen[-1].down_s >= call.began_s)
    return is_running and bool(pair.seen) and pair.has_break(call.began_s - pair.calm_s, call.ended_s + pair.calm_s)


def _check_run(checks: Checks, call: Call, run: Run) -> None:
    server = run.server
    if run.outcome in ("CancelledError", "GeneratorExit") and not server.has_crashed:
        is_abandoned = call.gone_s <= run.ended_s + checks.calm_s or call.caller.closing_s <= run.ended_s
        is_lost = checks.pairs[call.caller, server].has_trouble(call.began_s, run.ended_s)
        assert call.service != FINISH and (is_abandoned or is_lost), f"cut off: {call}"
    if call.service == SCAN and not call.caller.has_crashed:
        assert run.yielded_count <= len(call.items) + AHEAD_MAX, f"ran ahead: {call} got {len(call.items)} items"
    assert run.began_s <= _known_s(checks, call, server, call.gone_s), f"not withdrawn: {call}"
    due_s = inf if call.service == FINISH else _known_s(checks, call, server, min(call.gone_s, run.began_s))
    due_s = min(checks.pairs[server, server].settled_s(max(due_s, run.began_s)), checks.end_s, server.ended_s)
    is_killed = server.has_crashed and server.ended_s <= due_s
    assert run.ended_s <= due_s or is_killed, f"outlived: {call}"


def _known_s(checks: Checks, call: Call, server: Life, since_s: float) -> float:
    """Return by when the server knows that the caller has gone: by its word, or by an end of their session."""
    downs_s = [each.down_s for each in server.sessions[call.caller] if each.down_s >= since_s]
    told_s = checks.pairs[call.caller, server].settled_s(call.gone_s)
    return min([told_s, *downs_s])
