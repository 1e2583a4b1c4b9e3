"""``forget(..., mail=True)``: each credit is kept or returned once, and nothing of the key is left."""

import asyncio
import logging
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.durable.cleanup import forgetting
from zmqcluster.durable.mail.inbox import PAUSE_S, pause_inbox
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore, Simulation, check_faults

KIND = "test forgotten purses"
EVE = Key(KIND, "eve")


class Purse(zc.GenServer, durable=KIND):
    cents: int = 0
    returned: list[int] = []

    @zc.call
    def pay(self, to: str, amounts: list[int], delay_s: float = 0) -> None:
        for cents in amounts:
            self.cents -= cents
            purses[to].credit.on_commit.after(delay_s)(cents)

    @zc.cast
    def credit(self, cents: int) -> None:
        self.cents += cents

    @zc.cast
    async def tick(self, work_s: float) -> None:
        if work_s:
            await asyncio.sleep(work_s)
        purses[zc.own_key()].tick.on_commit(work_s)

    def handle_undelivered(self, undelivered: zc.Undelivered) -> None:
        assert isinstance(undelivered.error, zc.CallRefused) and undelivered.error.kind == "Forgotten"
        self.cents += undelivered.arguments[0]
        self.returned.append(undelivered.arguments[0])

    @zc.call
    async def close_if_empty(self, work_s: float = 0) -> bool:
        await asyncio.sleep(work_s)
        return not self.cents and await zc.forget(KIND, zc.own_key(), mail=True)

    @zc.call
    def begin_to_erase(self) -> None:
        self.erase.start()

    @zc.job
    async def erase(purse: Purse) -> None:
        await zc.forget(KIND, "eve", mail=True)

    @zc.call(read_only=True)
    def read(self) -> tuple[int, list[int]]:
        return self.cents, self.returned


purses = zc.Workers(Purse)
eve, ada = purses["eve"], purses["ada"]
WAYS = {
    "outside": lambda: zc.forget(KIND, "eve", mail=True),
    "handler": lambda: eve.close_if_empty(),
    "job": lambda: eve.begin_to_erase(),
}


class Program(zc.Supervisor):
    children = [purses]


@pytest.fixture
def bank() -> Iterator[Simulation]:
    with Simulation(nodes=["a", "b"], store=SimulatedStore(latency_s=0.005)) as bank:
        for name in "ab":
            bank.start(name, Program)
        bank.run_ms(2_000)
        yield bank


async def fill_inbox() -> None:
    await ada.pay("eve", [1, 2, 3], 600)
    await eve.pay("eve", [0], 600)
    await eve.credit.enqueue.after(600)(9)


def assert_nothing_is_left(bank: Any) -> None:
    bank.run_ms(7_000)
    assert bank.store.rows[EVE][1].state is None
    assert not bank.store.mail_table.letters() and EVE not in dict(bank.store.row_table.lives())


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("held_bytes", [200, 10_000], ids=["large inbox", "one commit"])
def test_letters_of_other_workers_return_and_the_rest_is_counted(
    bank: Simulation, way: str, held_bytes: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(forgetting, "HELD_BYTES_MAX", held_bytes)
    caplog.set_level(logging.INFO)
    bank.run_on("a", fill_inbox)
    bank.run_on("a", WAYS[way])
    assert_nothing_is_left(bank)
    cents, returned = bank.run_on("a", ada.read)
    assert (cents, sorted(returned)) == (0, [1, 2, 3])
    assert "3 message(s) returned to their senders, 2 deleted" in caplog.text


@pytest.mark.parametrize("way", ["outside", "handler"])
def test_a_worker_without_a_state_loses_its_letters_too(bank: Simulation, way: str) -> None:
    bank.run_on("a", lambda: ada.pay("eve", [1], 600))
    assert bank.run_on("a", WAYS[way]) is False
    bank.run_ms(7_000)
    assert bank.run_on("a", ada.read) == (0, [1])


@pytest.mark.parametrize(("way", "host"), [("outside", "a"), ("outside", "b"), ("handler", "a"), ("job", "a")])
@pytest.mark.parametrize("work_s", [0, 0.3])
def test_a_chain_of_letters_to_itself_ends(bank: Simulation, way: str, host: str, work_s: float) -> None:
    bank.run_on("a", lambda: eve.tick.enqueue(work_s))
    bank.run_ms(500)
    bank.run_on(host, WAYS[way])
    assert_nothing_is_left(bank)


@pytest.mark.parametrize(("host", "pauses", "least_count"), [("a", 3, 2_000), ("b", 3, 2_000), ("a", 0, 1)])
def test_a_busy_worker_handles_the_first_letters_and_the_others_return(
    bank: Any, host: str, pauses: int, least_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without pauses it is as for the command."""
    monkeypatch.setattr(forgetting, "PAUSES_MAX", pauses)
    monkeypatch.setattr("zmqcluster.durable.mail.inbox.BULK_LETTERS_MAX", 300)  # so that it is busy for longer
    amounts = list(range(1, 3_001))
    bank.run_on("a", lambda: ada.pay("eve", amounts))
    bank.run_ms(30)
    assert bank.run_on(host, WAYS["outside"])
    assert_nothing_is_left(bank)
    returned = sorted(bank.run_on("a", ada.read)[1])
    assert len(returned) >= least_count and returned == amounts[-len(returned) :]


@pytest.mark.parametrize("failure", ["kill before", "kill after", "lost answer", "late"])
def test_a_job_leaves_nothing_if_its_deletion_fails(bank: Any, failure: str) -> None:
    bank.run_on("a", fill_inbox)
    fault = bank.store.fail_commit(failure, when=lambda commit: any(each.state is None for each in commit.changes))
    bank.spawn("a", WAYS["job"])
    assert_nothing_is_left(bank)
    assert fault.commit and bank.run_on(bank.running[0], ada.read) == (0, [1, 2, 3])


def test_a_paused_inbox_resumes_if_its_forget_was_killed(bank: Simulation) -> None:
    bank.run_on("a", lambda: ada.pay("eve", [1]))
    bank.run_ms(1_000)
    for host in "ab":
        bank.run_on(host, lambda: pause_inbox(*EVE))
    bank.run_on("a", lambda: ada.pay("eve", [2]))
    for wait_s, cents in (PAUSE_S - 1, 1), (7, 3):
        bank.run_ms(wait_s * 1000)
        assert bank.run_on("a", eve.read)[0] == cents


def test_a_stale_instance_removes_no_letter(bank: Any) -> None:
    bank.run_on("a", fill_inbox)
    bank.run_on("a", lambda: purses["rich"].pay("rich", [-5], 600))
    letters = bank.store.mail_table.letters()
    saved, rich = bank.store.rows[EVE][1], bank.store.rows[Key(KIND, "rich")][1]
    bank.store.rows[EVE] = "a successor", rich._replace(revision=saved.revision + 1)
    assert bank.run_on("a", WAYS["handler"]) is False
    assert bank.store.mail_table.letters() == letters


def test_money_is_conserved_under_faults() -> None:
    async def scenario() -> list[int]:
        await eve.pay("eve", [0], 20)
        await ada.pay("eve", [1, 2], 20)
        closing = asyncio.ensure_future(eve.close_if_empty(1))
        await asyncio.sleep(0.5)
        await ada.pay("eve", [4, 8])
        await closing
        await asyncio.sleep(0.5)
        return sorted((await ada.read())[1])

    async def invariant() -> None:
        assert (await ada.read())[0] + (await eve.read())[0] == 0

    assert check_faults(scenario, purses, invariant=invariant, seeds=10) == [1, 2, 4, 8]
