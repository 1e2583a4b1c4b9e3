"""Exit signals, links and trap_exits compared with OTP, one test per rule."""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving, end_of, run
from zmqcluster.testing.simulation import Simulation


async def exits_with(reason: Any) -> None:
    zc.exit(reason)


async def linked_to(function: Callable[..., Awaitable[Any]], *arguments: Any) -> None:
    """A process that does not trap exits, linked to one that runs ``function``."""
    zc.spawn_link(function, *arguments)
    await zc.forever()


async def reason_of(function: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
    """The exit reason of a process that runs ``function``."""
    pid, ref = zc.spawn_monitor(function, *arguments)
    down = await zc.receive(lambda message: isinstance(message, zc.Down) and message.ref == ref)
    assert down.object == pid
    return down.reason


def test_linked_process_ends_with_the_same_abnormal_reason() -> None:
    """Source: erl_link_SUITE:links."""

    async def main() -> None:
        assert await reason_of(linked_to, exits_with, ("bad", 1)) == ("bad", 1)

    run(main)


def test_normal_end_of_a_linked_process_is_ignored() -> None:
    """Source: Erlang reference manual, Processes: Error handling."""

    async def main() -> None:
        pid, ref = zc.spawn_monitor(linked_to, exits_with, zc.Normal())
        assert await arriving() == []
        assert zc.is_alive(pid)
        assert zc.process_info(pid) is not None
        info = zc.process_info(pid)
        assert info is not None
        assert (info["queued"], info["links"]) == (0, [])
        assert zc.demonitor(ref, info=True)

    run(main)


def test_kill_cannot_be_trapped_and_linked_processes_get_killed() -> None:
    """Source: signal_SUITE:kill2killed."""

    async def stubborn() -> None:
        zc.trap_exits(True)
        await zc.forever()

    async def main() -> None:
        zc.trap_exits(True)
        pid = zc.spawn_link(stubborn)
        assert await arriving() == []
        zc.exit(pid, zc.Kill())
        assert await zc.receive() == zc.Exit(pid, zc.Killed())

    run(main)


def test_exit_with_kill_reaches_linked_processes_as_kill_and_can_be_trapped() -> None:
    """Source: signal_SUITE:kill2killed exit1."""

    async def main() -> None:
        zc.trap_exits(True)
        pid = zc.spawn_link(exits_with, zc.Kill())
        assert await zc.receive() == zc.Exit(pid, zc.Kill())
        assert await reason_of(linked_to, exits_with, zc.Kill()) == zc.Kill()

    run(main)


def test_exit_signal_normal_to_self_ends_a_process_that_does_not_trap_exits() -> None:
    """Source: seen on OTP 25."""

    async def plain() -> None:
        zc.exit(zc.self(), zc.Normal())
        await zc.forever()

    async def traps(owner: zc.Pid) -> None:
        zc.trap_exits(True)
        zc.exit(zc.self(), zc.Normal())
        zc.send(owner, await zc.receive())

    async def main() -> None:
        assert await reason_of(plain) == zc.Normal()
        pid = zc.spawn(traps, zc.self())
        assert await zc.receive() == zc.Exit(pid, zc.Normal())

    run(main)


@pytest.mark.parametrize("then", ["returns", "waits"])
def test_exit_signal_to_self_cannot_be_caught(then: str, caplog: pytest.LogCaptureFixture) -> None:
    """Source: process_SUITE:t_exit_2_catch."""

    async def suppresses_all() -> None:
        with contextlib.suppress(BaseException):  # must not stop the exit signal
            zc.exit(zc.self(), "die")
        if then == "waits":
            await zc.forever()

    async def main() -> None:
        assert await reason_of(suppresses_all) == "die"

    run(main)
    assert caplog.records == []


def test_exit_signal_ends_a_loop_that_catches_everything() -> None:
    """Source: process_SUITE:t_exit_2_catch; an exit signal is not an exception that the program can catch."""

    async def catches_everything() -> None:
        while True:
            with contextlib.suppress(BaseException):  # must not stop the exit signal
                await zc.receive()

    async def main() -> None:
        pid, ref = zc.spawn_monitor(catches_everything)
        assert await arriving() == []
        zc.exit(pid, "die")
        assert await zc.receive() == zc.Down(ref, pid, "die")
        assert not zc.is_alive(pid)

    run(main)


def test_second_link_is_the_same_link() -> None:
    """Source: seen on OTP 25."""

    async def main() -> None:
        pid = zc.spawn(zc.forever)
        zc.link(pid)
        zc.link(pid)
        zc.unlink(pid)
        ref = zc.monitor(pid)
        zc.exit(pid, "bang")
        assert await zc.receive() == zc.Down(ref, pid, "bang")

    run(main)


def test_no_exit_message_arrives_after_unlink_returned() -> None:
    """Source: erl_link_SUITE:otp_5772_link."""

    async def main() -> None:
        zc.trap_exits(True)
        pid = zc.spawn_link(zc.forever)
        zc.exit(pid, "bang")
        zc.unlink(pid)
        flushed = [message for message in await arriving(0) if isinstance(message, zc.Exit)]
        assert len(flushed) <= 1
        assert await arriving() == []
        assert not zc.is_alive(pid)

    run(main)


def test_exit_reason_of_an_exception_and_of_exit() -> None:
    """Source: seen on OTP 25: error -> (E, stack), exit(R) -> R. Python has no throw."""

    async def raises() -> None:
        raise ValueError("boom")

    async def main() -> None:
        reason = await reason_of(raises)
        assert isinstance(reason, zc.Crashed)
        assert (reason.kind, reason.text) == ("ValueError", "boom")
        assert "in raises" in reason.trace
        assert isinstance(reason.exception, ValueError)
        bare = {"any": ["value"]}
        assert await reason_of(exits_with, bare) is bare

    run(main)


def test_parent_gets_the_exit_reason_of_a_child_that_ends_at_once() -> None:
    """Source: process_SUITE:spawn_request_link_child_exit."""

    async def main() -> None:
        zc.trap_exits(True)
        pids = [zc.spawn_link(exits_with, number) for number in range(100)]
        assert [await zc.receive() for _ in pids] == [zc.Exit(pid, number) for number, pid in enumerate(pids)]

    run(main)


def test_chain_of_10_linked_processes_ends_with_the_same_reason() -> None:
    """Source: signal_SUITE:kill2killed spawn_link_line."""

    async def chain(length: int) -> None:
        if length == 1:
            zc.exit("last")
        zc.spawn_link(chain, length - 1)
        await zc.forever()

    async def main() -> None:
        assert await reason_of(chain, 10) == "last"

    run(main)


TABLE: list[tuple[str, bool, Any, str]] = [
    # signal, whether the receiver traps exits, reason, effect on the receiver
    ("link", False, zc.Normal(), "lives"),
    ("link", True, zc.Normal(), "message"),
    ("link", False, "r", "dies r"),
    ("link", True, "r", "message"),
    ("link", False, zc.Kill(), "dies kill"),
    ("link", True, zc.Kill(), "message"),
    ("exit", False, zc.Normal(), "lives"),
    ("exit", True, zc.Normal(), "message"),
    ("exit", False, zc.Kill(), "dies killed"),
    ("exit", True, zc.Kill(), "dies killed"),
    ("exit", False, "r", "dies r"),
    ("exit", True, "r", "message"),
    ("link to dead", False, zc.NoProcess(), "dies noproc"),
    ("link to dead", True, zc.NoProcess(), "message"),
]


@pytest.mark.parametrize(("signal", "traps", "reason", "outcome"), TABLE)
def test_exit_signal_table(signal: str, traps: bool, reason: Any, outcome: str) -> None:
    """The effect of an exit signal on its receiver. Lost connections are tested in tests/cluster."""

    async def receiver(owner: zc.Pid, peer: zc.Pid) -> None:
        zc.trap_exits(traps)
        zc.send(owner, "ready")
        if signal != "exit":
            zc.link(peer)
        zc.send(owner, ("got", await zc.receive()))

    async def ends_as_told() -> None:
        zc.exit(await zc.receive())

    async def main() -> None:
        peer = zc.spawn(ends_as_told)
        if signal == "link to dead":
            zc.send(peer, "over")
            assert await arriving() == []
        pid, ref = zc.spawn_monitor(receiver, zc.self(), peer)
        assert await zc.receive() == "ready"
        if signal == "link":
            zc.send(peer, reason)
        elif signal == "exit":
            zc.exit(pid, reason)
        sender = zc.self() if signal == "exit" else peer
        expected = {
            "lives": [],
            "message": [("got", zc.Exit(sender, reason)), zc.Down(ref, pid, zc.Normal())],
            "dies r": [zc.Down(ref, pid, "r")],
            "dies killed": [zc.Down(ref, pid, zc.Killed())],
            "dies kill": [zc.Down(ref, pid, zc.Kill())],
            "dies noproc": [zc.Down(ref, pid, zc.NoProcess())],
        }
        assert await arriving() == expected[outcome]

    run(main)


def test_exit_and_down_messages_can_be_sent_to_another_node() -> None:
    """Source: in OTP both are tuples."""

    async def collects() -> list[Any]:
        zc.register("undertaker")
        return await arriving(1)

    async def passes_on() -> list[Any]:
        zc.trap_exits()
        pid, ref = zc.spawn_monitor(exits_with, zc.Shutdown("done"))
        zc.link(pid)
        messages = [await zc.receive(), await zc.receive()]
        assert messages == [zc.Exit(pid, zc.Shutdown("done")), zc.Down(ref, pid, zc.Shutdown("done"))]
        for message in messages:
            zc.send(("undertaker", simulation.full_name("b")), ("found", message))
        return messages

    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name)
        messages = simulation.run_on("a", passes_on)
        assert simulation.run_on("b", collects) == [("found", message) for message in messages]


def test_link_to_a_dead_process_in_init_fails_the_start() -> None:
    """Source: seen on OTP 25: ``link`` itself fails, so nothing after it runs."""

    class Partner(zc.GenServer):
        def init(self, pid: zc.Pid) -> None:
            zc.link(pid)
            raise AssertionError("init ran on")

    async def main() -> None:
        pid = zc.spawn(zc.forever)
        zc.exit(pid, zc.Kill())
        assert await end_of(pid) == zc.Killed()
        with pytest.raises(zc.StartFailed) as caught:
            await Partner.start(pid)
        assert caught.value.reason == zc.NoProcess()

    run(main)
