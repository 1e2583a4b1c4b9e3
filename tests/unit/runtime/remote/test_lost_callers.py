"""Lost callers: whoever was to reply was killed or has crashed. The caller is told, unless somebody else still can."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.support.running import run
from zmqcluster.core import Call, Down, NoReply, call, cast
from zmqcluster.errors import CallTimeout, ServerExited
from zmqcluster.exits import Crashed, Kill, Killed, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.gen_server import GenServer, reply
from zmqcluster.otp.task import Task
from zmqcluster.otp.task_supervisor import TaskSupervisor
from zmqcluster.runtime.process import exit, forever, monitor, receive, send, spawn, spawn_monitor
from zmqcluster.testing.simulation import Simulation


class Office(GenServer):
    """Leaves each reply to what ``delegate(caller, request)`` starts."""

    def init(self, delegate: Callable[[Call, Any], Any]) -> None:
        self.delegate = delegate

    def handle_call(self, request: Any, caller: Call) -> NoReply:
        self.delegate(caller, request)
        return NoReply()


async def fail(caller: Call, request: Any) -> None:
    await asyncio.sleep(0.1)
    raise ValueError(request)


async def clerk() -> None:
    while True:
        caller, request = await receive()
        reply(caller, 100 // request)


class Clerk(GenServer):
    """Replies in place of the office."""

    def init(self) -> None:
        self.jobs: list[tuple[Call, int]] = []

    @cast
    def answer(self, caller: Call, request: int) -> None:
        reply(caller, 100 // request)

    @cast
    def keep(self, caller: Call, request: int) -> None:
        self.jobs.append((caller, request))

    def handle_cast(self, request: Any) -> None:
        reply(request[0], 100 // request[1])


async def reason(delegate: Callable[[Call, Any], Any], request: Any = 0) -> str:
    """Ask an office whose request cannot be answered; return what ended the process that was to reply."""
    office = await Office.start(delegate)
    with pytest.raises(ServerExited) as ended:
        await call(office.pid, request, 1.0)
    assert isinstance(ended.value.reason, Crashed) and ended.value.server != office.pid
    return ended.value.reason.kind


def test_spawned_process_when_it_crashes_then_its_caller_is_told() -> None:
    async def main() -> None:
        supervisor = await TaskSupervisor.start()
        assert await reason(lambda caller, request: spawn(fail, caller, request)) == "ValueError"
        assert await reason(lambda caller, request: spawn(lambda: fail(caller, request))) == "ValueError"
        assert await reason(lambda caller, request: Task.start(fail, caller, request)) == "ValueError"
        assert await reason(lambda *asked: spawn(supervisor.start_child, fail, *asked)) == "ValueError"

    run(main)


def test_crash_of_a_replier_fails_its_current_and_queued_callers() -> None:
    async def main() -> None:
        pid = spawn(clerk)
        office = await Office.start(lambda caller, request: send(pid, (caller, request)))
        outcomes = await asyncio.gather(
            *(call(office.pid, number, 1.0) for number in (5, 0, 1)), return_exceptions=True
        )
        assert outcomes[0] == 20
        assert [(type(each), each.server, each.reason.kind) for each in outcomes[1:]] == [
            (ServerExited, pid, "ZeroDivisionError")
        ] * 2

    run(main)


def test_crash_of_a_replying_server_fails_all_its_callers() -> None:
    async def main() -> None:
        office, clerk = await Office.start(lambda caller, request: tell(caller, *request)), await Clerk.start()

        def tell(caller: Call, how: str, request: int) -> None:
            if how == "cast":
                cast(clerk.pid, (caller, request))
            else:
                getattr(clerk, how)(caller, request)

        requests = [("answer", 5), ("keep", 1), ("answer", 0), ("cast", 1), ("answer", 1)]
        outcomes = await asyncio.gather(*(call(office.pid, each, 1.0) for each in requests), return_exceptions=True)
        assert outcomes[0] == 20
        assert [type(each) for each in outcomes[1:]] == [ServerExited] * 4
        assert {each.server for each in outcomes[1:]} == {clerk.pid}

    run(main)


@pytest.mark.parametrize("signal", [Kill(), Shutdown("enough"), "stop"])
def test_process_that_was_to_reply_when_it_is_ended_then_its_caller_is_told(signal: Any) -> None:
    async def wait(caller: Call, request: Any) -> None:
        try:
            await forever()
        finally:
            await asyncio.sleep(0.01)

    async def keep(caller: Call, request: Any) -> None:
        keeper = await Clerk.start()
        keeper.keep(caller, request)
        workers.append(keeper.pid)

    workers: list[Pid] = []

    async def main() -> None:
        for delegate in (
            lambda *asked: workers.append(spawn(wait, *asked)),
            lambda *asked: workers.append(spawn(lambda: wait(*asked))),
            lambda *asked: spawn(keep, *asked),
        ):
            office = await Office.start(delegate)
            asked = call(office.pid, "hello", 1.0)
            await asyncio.sleep(0.1)
            exit(workers[-1], signal)
            with pytest.raises(ServerExited) as ended:
                await asked
            assert ended.value.server == workers[-1]
            assert ended.value.reason == (Killed() if isinstance(signal, Kill) else signal)

    run(main)


def test_process_that_is_killed_before_its_first_step_then_its_caller_is_told() -> None:
    async def main() -> None:
        office = await Office.start(lambda *asked: exit(spawn(fail, *asked), Kill()))
        with pytest.raises(ServerExited, match="Killed"):
            await call(office.pid, "hello", 1.0)

    run(main)


def test_process_that_replies_while_it_is_ended_then_that_is_the_reply() -> None:
    async def say_goodbye(caller: Call) -> None:
        try:
            await forever()
        finally:
            await asyncio.sleep(0.01)
            reply(caller, "goodbye")

    async def main() -> None:
        workers: list[Pid] = []
        office = await Office.start(lambda caller, request: workers.append(spawn(say_goodbye, caller)))
        asked = call(office.pid, "hello", 1.0)
        await asyncio.sleep(0.1)
        exit(workers[0], Shutdown())
        assert await asked == "goodbye"

    run(main)


def test_process_that_has_ended_the_other_may_still_reply() -> None:
    async def lose_patience(caller: Call, request: Any) -> None:
        exit(spawn(fail, caller, request), Kill())
        await asyncio.sleep(0.1)
        reply(caller, "did it myself")

    async def main() -> None:
        office = await Office.start(lambda *asked: spawn(lose_patience, *asked))
        assert await call(office.pid, "hello", 1.0) == "did it myself"

    run(main)


def test_server_that_has_kept_the_caller_may_still_reply() -> None:
    class Patient(GenServer):
        """Does it itself when its helper has crashed."""

        def init(self) -> None:
            self.waiting: dict[Pid, Call] = {}

        def handle_call(self, request: Any, caller: Call) -> NoReply:
            pid, _ = spawn_monitor(fail, caller, request)
            self.waiting[pid] = caller
            return NoReply()

        def handle_info(self, message: Down) -> None:
            reply(self.waiting.pop(message.object), "done all the same")

    async def main() -> None:
        assert await call((await Patient.start()).pid, "hello", 1.0) == "done all the same"

    run(main)


def test_process_that_watches_the_crashed_one_may_still_reply() -> None:
    async def try_twice(caller: Call, request: Any) -> None:
        spawn_monitor(fail, caller, request)
        await receive(Down)
        reply(caller, "the second try")

    async def main() -> None:
        office = await Office.start(lambda caller, request: spawn(try_twice, caller, request))
        assert await call(office.pid, "hello", 1.0) == "the second try"

    run(main)


def test_process_that_crashes_after_its_reply_changes_nothing() -> None:
    async def reply_and_fail(caller: Call) -> None:
        reply(caller, "done")
        raise ValueError

    async def main() -> None:
        office = await Office.start(lambda caller, request: spawn(reply_and_fail, caller))
        assert await call(office.pid, "hello", 1.0) == "done"

    run(main)


def test_variables_that_cannot_be_looked_at_then_the_crash_is_reported_all_the_same() -> None:
    class Proxy:
        """Bound to nothing, as those of web frameworks are outside of a request."""

        @property
        def __class__(self) -> Any:
            raise RuntimeError("no request")

        @__class__.setter
        def __class__(self, value: Any) -> None: ...

    async def work(caller: Call, proxy: Any) -> None:
        raise ValueError

    async def main() -> None:
        ended: list[Any] = []
        office = await Office.start(lambda caller, request: ended.append(spawn_monitor(work, caller, Proxy())))
        with pytest.raises((CallTimeout, ServerExited)):
            await call(office.pid, "hello", 1.0)
        assert ended

    run(main)


# --- on other nodes


@pytest.fixture
def pair() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name, forever)
        simulation.run_ms(1_000)
        yield simulation


def ask_through_b(pair: Simulation) -> Any:
    pid = pair.spawn("b", clerk)

    async def ask() -> Any:
        office = await Office.start(lambda caller, request: send(pid, (caller, request)))
        with pytest.raises((ServerExited, CallTimeout)) as failed:
            await call(office.pid, 0, 1.0)
        return failed.value

    return pair.run_on("a", ask)


def test_process_of_another_node_when_it_crashes_then_the_caller_is_told(pair: Simulation) -> None:
    assert isinstance(ask_through_b(pair), ServerExited)


def test_crash_with_only_its_own_calls_searches_no_other_process() -> None:
    """Each search of a supervisor with many children takes milliseconds."""
    looks = []

    class Watched:
        __slots__ = ()

        @property
        def __dict__(self) -> dict[str, Any]:
            looks.append(1)
            return {}

    async def ask(server: Pid) -> None:
        with pytest.raises(ServerExited):
            await call(server, 0, 1.0)

    async def main() -> None:
        office = await Office.start(lambda caller, request: None)
        put_off = asyncio.create_task(call(office.pid, 0, 1.0))
        await asyncio.sleep(0.1)
        _in_a_variable = Watched()
        crashing = await Office.start(lambda caller, request: 1 // request)
        monitor(crashing.pid)
        for _ in range(3):
            spawn(ask, crashing.pid)
        assert isinstance((await receive(Down)).reason, Crashed)
        assert looks == []
        await asyncio.gather(put_off, return_exceptions=True)

    run(main)
