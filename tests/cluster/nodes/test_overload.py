"""Overload of real nodes under a cap on memory: they live, keep their session, and lose nothing that they accepted.

Each case has a short form, which judges no speed, and one of a minute: ``make test-overload``, which prints figures.
With RELEASED_PYTHON, the interpreter of the last release, mixed pairs run too.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.support import postgres_server
from tests.support.nodes.overload_pair import Pair, await_value, running_pair
from tests.support.platforms import needs_proc
from tests.support.releases import OLD, needs_release
from zmqcluster.testing.fault_proxy import FaultProxy

pytestmark = [pytest.mark.cluster, needs_proc]

MINUTE_S = float(os.environ.get("OVERLOAD_S", "60"))
DEFAULT_TIMEOUT_S = 5.0
KINDS = ["plain", "workers"]


def lengths(short_s: float, short: int, long: int) -> list[Any]:
    """Return the seconds and the size of a load. The short one is heavier, so that it too would exceed the bound."""
    return [pytest.param(short_s, short, id="short"), pytest.param(MINUTE_S, long, id="minute", marks=pytest.mark.soak)]


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    with running_pair(tmp_path) as nodes:
        yield nodes


def show(case: str, *figures: object) -> None:
    print(f"\nfigures  {case}:", "; ".join(map(str, figures)))


def counted(outcomes: str) -> str:
    names = {"a": "answered", "r": "refused", "t": "timed out", "f": "failed"}
    return ", ".join(f"{outcomes.count(letter):,} {name}" for letter, name in names.items())


def flood_with_calls(pair: Pair, targets: list[str], method: str, **load: float) -> dict[str, Any]:
    """Flood all targets but the last, which must keep answering."""
    *flooded, bystander = targets
    flood: dict[str, Any] = pair.caller.ask("calls_beside", bystander=bystander, targets=flooded, method=method, **load)
    assert flood["errors"] == {}
    pair.check_outcomes(flood["outcomes"])
    return flood


def test_flood_of_calls_is_shed_and_a_refused_call_did_not_run(pair: Pair) -> None:
    """Without load shedding, the next call would time out behind 40 s of work. ``chaos`` floods a plain server."""
    targets = pair.caller.ask("find", kind="workers", count=2)
    flood = flood_with_calls(pair, targets, "wait", per_s=3_000, seconds=1.5, timeout_s=1.0)
    assert {"a", "r"} <= set(flood["outcomes"]), counted(flood["outcomes"])
    pair.check_health()


@pytest.mark.soak
@pytest.mark.parametrize(
    ("kind", "method", "count", "times", "timeout_s"),
    [
        *(("workers", "wait", 1, times, 1.0) for times in (2, 10, 100)),
        ("workers", "wait", 1, 10, DEFAULT_TIMEOUT_S),
        ("plain", "wait", 1, 10, 0.2),
        pytest.param("workers", "block", 50, 2, 1.0, id="whole_node"),
    ],
)
def test_goodput_holds(pair: Pair, kind: str, method: str, count: int, times: int, timeout_s: float) -> None:
    """The capacity is measured before, by callers that wait for their answers. It needs a quiet machine."""
    targets = pair.caller.ask("find", kind=kind, count=count + 1)
    capacity = pair.caller.ask("capacity", targets=targets[:-1], method=method, seconds=2.0)
    before_s = pair.caller.ask("latency", target=targets[0], method=method)["median_s"]
    flood = flood_with_calls(pair, targets, method, per_s=times * capacity, seconds=MINUTE_S, timeout_s=timeout_s)
    after_s = flood["afterwards"]["first_s"]
    show(
        f"{times} times the capacity of {count} {kind}, timeout {timeout_s} s",
        f"goodput {flood['per_s'] / capacity:.1%} of {capacity:.0f}/s",
        counted(flood["outcomes"]),
        f"a call takes {before_s * 1000:.1f} ms before, {after_s * 1000:.1f} ms one second after",
        f"another server answers within {flood['bystander_s'] * 1000:.0f} ms",
        pair.check_health(),
    )
    assert len(flood["outcomes"]) >= 0.95 * times * capacity * MINUTE_S, "the caller could not offer the load"
    assert flood["per_s"] >= 0.9 * capacity
    assert after_s <= before_s + 0.05


def check_casts_arrive(pair: Pair, target: str, accepted: dict[str, int]) -> None:
    """Assert that each accepted cast is handled once, and in order."""
    pair.server.ask("hurry")
    (state,) = await_value(
        lambda: pair.caller.ask("states", targets=[target]),
        lambda states: states and states[0]["casts_count"] >= accepted["casts_count"],
    )
    assert {name: state[name] for name in accepted} == accepted


@pytest.mark.parametrize(("seconds", "per_s"), lengths(2.0, 4_000, 1_000))
@pytest.mark.parametrize("sender", ["process", "tasks"])
@pytest.mark.parametrize("kind", KINDS)
def test_flood_of_casts_is_bounded(pair: Pair, kind: str, sender: str, seconds: float, per_s: int) -> None:
    """Casts of 64 KB to a server that takes 100 a second. A new task for each cast cannot be paused."""
    (target,) = pair.caller.ask("find", kind=kind, count=1)
    flood = pair.caller.ask("casts", target=target, per_s=per_s, seconds=seconds, is_task_each=sender == "tasks")
    pair.check_health()
    check_casts_arrive(pair, target, flood["accepted"] | ({"overtaken_count": 0} if sender == "process" else {}))
    accepted = f"{flood['accepted']['casts_count']:,} accepted and handled"
    show(f"casts to {kind} from {sender}", accepted, f"refused: {flood['errors']}", pair.check_health())


@pytest.mark.parametrize(("seconds", "per_s"), lengths(2.0, 4_000, 1_000))
def test_subscriber_that_does_not_read_is_told_what_it_lost(pair: Pair, seconds: float, per_s: int) -> None:
    pair.server.ask("subscribe")
    count = pair.caller.ask("broadcasts", per_s=per_s, seconds=seconds)
    pair.check_health()
    pair.server.ask("hurry")
    told = await_value(lambda: pair.server.ask("seen")["subscriber"], lambda told: sum(told.values()) >= count)
    assert sum(told.values()) == count
    show("subscriber that does not read", f"{count:,} broadcasts", told, pair.check_health())


@pytest.mark.parametrize(("seconds", "reply_bytes"), lengths(3.0, 100_000, 20_000))
def test_unreachable_store_and_its_return(tmp_path: Path, seconds: float, reply_bytes: int) -> None:
    """1,000 calls a second change workers; every tenth is for one that does not run. Then PostgreSQL is back."""
    database = postgres_server.new_database().partition("?")[0].rpartition("/")[2]
    with (
        closing(FaultProxy(f"{postgres_server.server()}/.s.PGSQL.5432")) as proxy,
        running_pair(tmp_path, f"postgresql://test@127.0.0.1:{proxy.port}/{database}") as pair,
    ):
        awake = pair.caller.ask("find", kind="workers", count=9)
        targets = [key for number in range(int(seconds * 10)) for key in (*awake, f"asleep{number}")]
        proxy.begin_outage()
        load = {"per_s": 1_000, "seconds": seconds, "timeout_s": 1.0, "arguments": [reply_bytes]}
        flood = pair.caller.ask("calls", targets=targets, method="change", **load)
        assert "a" not in flood["outcomes"], "a change was acknowledged without the store"
        during = pair.check_health()
        proxy.end_outage()
        keys = sorted(set(targets))
        states = await_value(lambda: pair.caller.ask("states", targets=keys), bool)
        pair.check_outcomes(flood["outcomes"])
        runs_count = sum(sum(bytes.fromhex(node.ask("seen")["runs"])) for node in pair.nodes())
        assert sum(state["calls_count"] for state in states) == runs_count
        figures = counted(flood["outcomes"]), flood["errors"], f"{runs_count:,} ran and are saved"
        show("unreachable store", *figures, during, f"after its return {pair.check_health()}")


@needs_release
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("released", ["caller", "server"])
def test_load_is_shed_beside_a_node_of_the_earlier_release(tmp_path: Path, released: str, kind: str) -> None:
    """Deadlines and refusals cross between the releases in both directions, and accepted casts arrive."""
    with running_pair(tmp_path, **{released: OLD}) as pair:
        target, bystander = pair.caller.ask("find", kind=kind, count=2)
        flood = flood_with_calls(pair, [target, bystander], "wait", per_s=500, seconds=1.0, timeout_s=1.0)
        assert {"a", "r"} <= set(flood["outcomes"]), counted(flood["outcomes"])
        casts = pair.caller.ask("casts", target=target, per_s=1_000, seconds=1.5, is_task_each=False)
        check_casts_arrive(pair, target, casts["accepted"] | {"overtaken_count": 0})
        figures = counted(flood["outcomes"]), f"{casts['accepted']['casts_count']:,} casts, refused: {casts['errors']}"
        show(f"released {released}, {kind}", *figures, pair.check_health())
