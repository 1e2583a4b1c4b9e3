"""``check_faults`` finds the usual mistakes, passes their corrections, and never passes without having checked."""

import asyncio
import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, node_of, with_shards
from tests.unit.testing.faulty_programs import DAY_S, accounts, check_mail, check_transfer, sent, users
from zmqcluster.testing import FaultRun, check_faults
from zmqcluster.testing.fault_injector import WEIGHTS, faults_of

FEW = {"seeds": 2, "kill_at_commits": False}
DIGESTS = """
from tests.support.layouts import with_shards
from tests.unit.testing.faulty_programs import check_transfer
runs = []
for shards in (None, 4):
    with with_shards(shards):
        check_transfer("on_commit", seeds=5, kill_at_commits=False, setup=runs.append)
print([run.simulation.trace.digest() for run in runs])
"""
SCRIPT = """
import zmqcluster as zc
from zmqcluster.testing import check_faults
sent = []
class User(zc.GenServer, durable="users"):
    is_welcomed: bool = False
    @zc.call
    def welcome(self):
        sent.append("mail")
        self.is_welcomed = True
def invariant():
    assert len(sent) == 1
users = zc.Workers(User)
check_faults(lambda: users["ada"].welcome(), users, invariant=invariant, setup=sent.clear)
"""


class Timer(zc.GenServer, durable="checked timers"):
    rings: list[str] = []

    @zc.call
    def set(self, name: str, after_s: float, every_s: float | None = None) -> None:
        zc.set_alarm(name, after_s, every_s=every_s)

    @zc.cast
    async def ring_slowly(self) -> None:
        await asyncio.sleep(8)
        self.rings.append("slow")

    @zc.call
    def count(self, name: str) -> int:
        return self.rings.count(name)

    def handle_info(self, alarm: Any) -> None:
        self.rings.append(alarm.name)
        if alarm.name == "chain":
            zc.set_alarm("chain", 3_600)


timers = zc.Workers(Timer)


async def deposit() -> int:
    await accounts["ada"].deposit(1)
    return await accounts["ada"].read()


@both_layouts
@pytest.mark.parametrize("how", ["cast", "call", "cast of the caller"])
@pytest.mark.always
def test_transfer_without_a_letter_is_found(how: str) -> None:
    with pytest.raises(AssertionError, match=r"the balances are .*\nafter these faults:\n.* is killed .*\nreplay: "):
        check_transfer(how)


@both_layouts
@pytest.mark.parametrize("where", ["call", "stateless call", "letter", "stateless letter", "alarm", "step"])
@pytest.mark.always
def test_mail_without_an_idempotency_key_is_found(where: str) -> None:
    with pytest.raises(AssertionError, match=r"returned False\nafter these faults:\n.* is killed before"):
        check_mail(where, None)


@both_layouts
def test_corrected_programs_pass() -> None:
    check_transfer("on_commit", seeds=5)
    check_mail("call", "welcome ada", seeds=5)


def test_default_seeds_have_every_kind_of_fault() -> None:
    runs: list[FaultRun] = []
    check_transfer("on_commit", setup=runs.append)
    assert {fault.kind for run in runs for fault, _ in run.faults.begun} == {*WEIGHTS, "clock", "lossy_store"}
    assert not any(run.interruption for run in runs)


def test_join_moves_workers() -> None:
    seed = next(seed for seed in range(2_000) if [each.kind for each in faults_of(seed, "abc", 1)] == ["join"])
    keys, moved = [str(number) for number in range(12)], []

    async def homes() -> list[str | None]:
        await asyncio.gather(*(accounts[key].deposit(1) for key in keys))
        return [node_of(accounts, key) for key in keys]

    async def invariant(before: list[str | None]) -> None:
        moved.append(await homes() != before)

    with with_shards(8):
        check_faults(homes, accounts, invariant=invariant, seeds=[seed], kill_at_commits=False)
    assert moved == [False, True]


def test_failure_is_shrunk_and_its_line_replays_it(monkeypatch: pytest.MonkeyPatch) -> None:
    seeds = [seed for seed in range(500) if len(faults_of(seed, "abc", 1)) >= 4]
    with pytest.raises(AssertionError, match=r"after these faults:\n.*\nreplay: .* -k test_failure_is") as first:
        check_mail("call", None, seeds=seeds, kill_at_commits=False)
    monkeypatch.setenv("ZMQCLUSTER_SEED", re.findall(r"ZMQCLUSTER_SEED=(\d+)", str(first.value))[0])
    with pytest.raises(AssertionError) as second:
        check_mail("call", None)
    assert str(second.value) == str(first.value)


def test_failure_of_a_script_has_the_assertion_and_a_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTEST_CURRENT_TEST")
    script = tmp_path / "check mail.py"
    script.write_text(SCRIPT)
    first = subprocess.run([sys.executable, script], capture_output=True, text=True, check=False).stderr
    failure = first[first.index("the invariant fails:\n  assert len(sent) == 1\n") :]
    command = failure.partition("replay: ")[2].splitlines()[0]
    assert failure in subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False).stderr


def test_runs_do_not_depend_on_the_hash_seed() -> None:
    command, root = [sys.executable, "-c", DIGESTS], Path(__file__).parents[3]
    one, other = (subprocess.check_output(command, cwd=root, env=os.environ | {"PYTHONHASHSEED": n}) for n in "12")
    assert one == other and one.count(b",") == 11


def test_supervisor_class_and_concurrent_callers() -> None:
    class Bank(zc.Supervisor):
        children = (accounts, zc.PubSub("checked news"))

    async def add(amount: int) -> None:
        await accounts["ada"].deposit(amount)

    async def scenario() -> int:
        await asyncio.gather(add(1), add(2))
        return await accounts["ada"].read()

    assert check_faults(scenario, Bank, invariant=lambda balance: balance == 103, seeds=2) == 103


def test_cluster_supervisor_among_the_children() -> None:
    assert check_faults(deposit, accounts, zc.ClusterSupervisor("checked"), invariant=lambda: True, **FEW) == 101


def test_always_sees_a_state_that_does_not_last() -> None:
    def is_whole(states: Any) -> bool:
        return sum(each["balance"] - 100 for each in states["checked accounts"].values()) == 0

    with pytest.raises(AssertionError, match="the check at each commit fails"):
        check_transfer("on_commit", always=is_whole)
    check_transfer("on_commit", always=lambda states: len(states["checked accounts"]) <= 2, **FEW)


@pytest.mark.always
def test_own_retry_without_a_key_is_found() -> None:
    async def scenario() -> int:
        while True:
            with suppress(zc.ClusterError):
                return await deposit()

    with pytest.raises(AssertionError, match="is killed after its commit"):
        check_faults(scenario, accounts, invariant=lambda balance: balance == 101, retry_calls=False)


def test_call_with_an_unknown_outcome_is_no_false_alarm_and_no_pass() -> None:
    async def scenario() -> int:
        await accounts["ada"].deposit.within(0.5)(1)
        return await deposit()

    runs: list[FaultRun] = []
    check_faults(scenario, accounts, invariant=lambda balance: balance == 102, seeds=8, setup=runs.append)
    seeds = [run.simulation.seed for run in runs[-8:] if run.interruption]
    with pytest.raises(AssertionError, match="ended the scenario early"):
        check_faults(scenario, accounts, invariant=lambda: True, seeds=seeds, kill_at_commits=False)


def test_other_exception_of_the_scenario_fails_the_test() -> None:
    async def scenario() -> None:
        await deposit()
        raise KeyError("of the scenario")

    with pytest.raises(KeyError, match="of the scenario"):
        check_faults(scenario, accounts, invariant=lambda: True, **FEW)


def test_fake_that_is_not_reset_is_named() -> None:
    sent.clear()
    with pytest.raises(AssertionError, match="reset your fakes"):
        check_faults(lambda: users["ada"].sign_up("call", None), users, invariant=lambda: len(sent) == 1)


@pytest.mark.parametrize("how", ["tomorrow", "job"])
def test_invariant_waits_for_long_delays(how: str) -> None:
    check_transfer(how, **FEW)


@pytest.mark.parametrize("every_s", [0.5, 3_600])
def test_repeating_alarm_does_not_hold_up_a_long_wait(every_s: float) -> None:
    async def scenario() -> None:
        await timers["a"].set("tick", every_s, every_s)
        await timers["b"].set("once", 14 * DAY_S)

    async def invariant() -> bool:
        return await timers["b"].count("once") == 1

    check_faults(scenario, timers, invariant=invariant, **FEW | {"seeds": 1})


def test_scenario_sleeps_through_rings_of_an_endless_chain() -> None:
    async def scenario() -> int:
        await timers["a"].set("chain", 3_600)
        await asyncio.sleep(3.9 * 3_600)
        return await timers["a"].count("chain")

    assert check_faults(scenario, timers, invariant=lambda count: count == 3, **FEW) == 3


def test_invariant_waits_for_a_slow_cast() -> None:
    async def scenario() -> None:
        timers["a"].ring_slowly()

    async def invariant() -> bool:
        return [state["rings"] async for _, state in zc.states("checked timers")] == [["slow"]]

    check_faults(scenario, timers, invariant=invariant, seeds=[-2], kill_at_commits=False)


def test_alarm_can_be_ignored() -> None:
    async def invariant() -> bool:
        return await timers["a"].count("expiry") == 0

    arguments = (lambda: timers["a"].set("expiry", DAY_S), timers)
    with pytest.raises(AssertionError, match=r"after the alarm 'expiry' .* ignore_alarms="):
        check_faults(*arguments, invariant=invariant)
    check_faults(*arguments, invariant=invariant, ignore_alarms=["expiry"], **FEW)


@pytest.mark.parametrize(
    ("scenario", "options", "error", "text"),
    [
        (lambda: asyncio.sleep(1), {}, AssertionError, "changed no worker"),
        (deposit, {"seeds": [-99], "kill_at_commits": False}, AssertionError, "no fault has met"),
        (zc.forever, {"within_s": 8}, AssertionError, "unfinished: the scenario"),
        (deposit, {"invariant": lambda: pytest.fail("wrong")}, pytest.fail.Exception, "wrong"),
        (deposit, {"invariant": lambda: ["a violation"]}, zc.UsageError, "returns True or False"),
        (deposit, {"invariant": lambda: accounts["ada"].read() != 0}, zc.UsageError, "never awaited"),
        (deposit, {"always": lambda: accounts["ada"].read() != 0}, zc.UsageError, "never awaited"),
        (lambda: bool(deposit()), {}, zc.UsageError, "never awaited"),
        (deposit, {"invariant": None}, zc.ConfigError, "something to check"),
        (deposit, {"invariant": True}, zc.ConfigError, "without calling it"),
        (deposit, {"always": deposit}, zc.ConfigError, "cannot await"),
        (deposit, {"seeds": 0}, zc.ConfigError, "at least 1"),
        (deposit, {"seeds": "12"}, zc.ConfigError, "at least 1"),
        (deposit, {"nodes": 1}, zc.ConfigError, "from 2"),
        (deposit, {"ignore_alarms": "expiry"}, zc.ConfigError, "list of names"),
        (accounts, {}, zc.ConfigError, "takes an async function"),
    ],
)
def test_mistake_in_the_test_is_explained(scenario: Any, options: Any, error: Any, text: str) -> None:
    with pytest.raises(error, match=text):
        check_faults(scenario, accounts, **{"invariant": lambda: True} | options)
