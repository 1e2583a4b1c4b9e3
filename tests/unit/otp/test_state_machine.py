"""StateMachine as a server: status, crash report, mailbox."""

import asyncio
import logging
from typing import Any

import pytest

from tests.support.running import end_of, run
from zmqcluster.core import Stop, call, cast
from zmqcluster.errors import Refusal, ServerExited, StartFailed
from zmqcluster.exits import BadReturn
from zmqcluster.otp.state_machine import (
    Answer,
    Called,
    Elapsed,
    Event,
    Insert,
    Internal,
    Keep,
    Next,
    Postpone,
    Result,
    State,
    StateMachine,
    Timeout,
    Told,
)
from zmqcluster.otp.sys import get_state, get_status, replace_state, resume, suspend


class Turnstile(StateMachine):
    """One coin opens it for one person, for ten seconds."""

    def initial(self, price: int) -> State:
        self.price = price
        self.passed_count = 0
        return self.locked

    def locked(self, event: Event) -> Result:
        match event:
            case Told(int() as coin) if coin >= self.price:
                return Next(self.unlocked, Timeout(10.0))
            case Called("push", caller):
                return Keep(Answer(caller, False))
            case Told("later"):
                return Keep(Postpone())
            case Told("broken"):
                raise ValueError("broken")
        return None

    def unlocked(self, event: Event) -> Result:
        match event:
            case Called("push", caller):
                self.passed_count += 1
                return Next(self.locked, Answer(caller, True))
            case Elapsed("state"):
                return Next(self.locked)
        return None


async def play_turnstile() -> None:
    machine = await Turnstile.start_link(2)
    assert await call(machine, "push") is False
    cast(machine, 1)
    assert await call(machine, "push") is False
    cast(machine, 2)
    assert await call(machine, "push") is True
    assert await call(machine, "push") is False
    cast(machine, 2)
    await asyncio.sleep(10.01)
    assert await call(machine, "push") is False


def test_turnstile_with_copy_messages() -> None:
    run(play_turnstile, copy_messages=True)


def test_status_shows_the_state_its_data_and_what_is_postponed() -> None:
    async def main() -> None:
        machine = await Turnstile.start(2)
        cast(machine, "later")
        status = await get_status(machine)
        assert status.state == {
            "state": "locked",
            "data": {"price": 2, "passed_count": 0},
            "postponed": [Told("later")],
        }

    run(main)


def test_replaced_state_is_the_state_and_its_data_then_the_machine_continues() -> None:
    async def main() -> None:
        machine = await Turnstile.start(2)
        assert await get_state(machine) == {"_state": "locked", "price": 2, "passed_count": 0}
        await replace_state(machine, lambda _: {"_state": "unlocked", "price": 2, "passed_count": 7})
        assert await call(machine, "push") is True
        assert (await get_state(machine))["passed_count"] == 8

    run(main)


def test_crash_is_reported_with_the_state(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        machine = await Turnstile.start(2)
        cast(machine, "broken")
        reason = await end_of(machine.pid)
        assert (reason.kind, reason.text) == ("ValueError", "broken")

    caplog.set_level(logging.ERROR)
    run(main, inspect_values=True)
    (report,) = [record for record in caplog.records if "Turnstile" in record.getMessage()]
    assert "'state': 'locked'" in report.getMessage()


def test_machine_without_initial_does_not_start() -> None:
    async def main() -> None:
        with pytest.raises(StartFailed) as failure:
            await StateMachine.start()
        assert failure.value.reason.text == "StateMachine has no initial()"

    run(main)


def test_attribute_with_the_name_of_the_state_then_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    class Gate(Turnstile):
        def initial(self, price: int) -> State:
            self._state = "mine"
            return super().initial(price)

    async def main() -> Any:
        return (await get_state(await Gate.start(1)))["_state"]

    assert run(main) == "locked"
    assert "Gate: self._state is the state of the machine" in caplog.text


class Narrow(Turnstile):
    mailbox_bound = 2


def test_timeout_reaches_a_full_mailbox() -> None:
    async def main() -> bool:
        machine = await Narrow.start(1)
        cast(machine, 1)  # unlocks it for ten seconds
        await suspend(machine)
        for _ in range(5):
            cast(machine, "noise")
        await asyncio.sleep(11)
        await resume(machine)
        passed: bool = await call(machine, "push")
        return passed

    assert run(main) is False


class Shop(StateMachine):
    """Postpones all calls until it opens. Its data have the names that its base class might use."""

    def initial(self) -> State:
        self._queue, self._timers = ["mine"], {"mine": 1}
        return self.closed

    def _run(self) -> list[str]:
        return self._queue

    @call
    def hurry(self) -> Any:
        return Next(self.open)

    def closed(self, event: Event) -> Result:
        match event:
            case Called("open", caller):
                return Next(self.open, Answer(caller, "opened"))
            case Called():
                return Keep(Postpone())
        return None

    def open(self, event: Event) -> Result:
        match event:
            case Called("stolen"):
                raise Refusal(ValueError("not for sale"))
            case Called("last"):
                return Stop(reply="sold out")
            case Called("broken"):
                raise ValueError("broken")
            case Called(_, caller):
                return Keep(Answer(caller, self._run()))
        return None


def test_refusal_of_a_postponed_call_reaches_its_caller_and_the_next_call_is_handled() -> None:
    async def main() -> None:
        shop = await Shop.start()
        refused, sold = call(shop, "stolen"), call(shop, "bread")
        assert await call(shop, "open") == "opened"
        with pytest.raises(ValueError, match="not for sale"):
            await refused
        assert await sold == ["mine"]

    run(main)


def test_reply_of_stop_reaches_the_caller_of_a_postponed_call() -> None:
    async def main() -> None:
        shop = await Shop.start()
        last = call(shop, "last")
        assert await call(shop, "open") == "opened"
        assert await last == "sold out"

    run(main)


def test_crash_report_names_the_postponed_call_that_failed(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        shop = await Shop.start()
        broken = call(shop, "broken")
        await call(shop, "open")
        with pytest.raises(ServerExited):
            await broken

    run(main, inspect_values=True)
    assert "last message: Call('broken')" in caplog.text


def test_typed_method_that_returns_a_state_ends_the_machine_with_bad_return() -> None:
    async def main() -> None:
        shop = await Shop.start()
        with pytest.raises(ServerExited) as failure:
            await shop.hurry()
        assert failure.value.reason == BadReturn("hurry()", "Next(...)")

    run(main)


class Chain(StateMachine):
    """Each event inserts the next one, 1,000 times."""

    def initial(self) -> State:
        self.count = 0
        return self.counting

    def counting(self, event: Event) -> Result:
        match event:
            case Told() | Internal() | Elapsed() if self.count < 1000:
                self.count += 1
                return Keep(Insert("next") if self.count % 2 else Timeout(0, name="next"))
            case Called(_, caller):
                return Keep(Answer(caller, self.count))
        return None


def test_chain_of_inserted_events_lets_other_processes_run() -> None:
    async def main() -> None:
        chain = await Chain.start()
        cast(chain, "begin")
        asked = call(chain, "count")
        for _ in range(3):
            await asyncio.sleep(0)
        assert not asked.done()
        assert await asked == 1000

    run(main)


@pytest.mark.parametrize("name", ["start", "start_link", "at", "init", "terminate", "pid"])
def test_state_with_the_name_of_a_method_of_servers_then_a_warning(name: str, caplog: pytest.LogCaptureFixture) -> None:
    type("Race", (StateMachine,), {name: Turnstile.locked})
    assert caplog.messages == [f"the state Race.{name} hides StateMachine.{name}: give it another name"]


def test_callbacks_that_a_machine_overrides_then_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    class Tickets(StateMachine):
        def initial(self, event: str) -> State:
            return self.stop

        def stop(self, event: Event) -> Result:
            return None

        def terminate(self, reason: object) -> None:
            pass

    assert caplog.messages == []
