"""Processes and their mailboxes compared with OTP, one test per rule."""

import typing
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


async def test_process_ends_with_normal_when_its_function_returns() -> None:
    """Source: Erlang reference manual, Processes."""

    async def wait_for_one() -> None:
        await zc.receive()

    pid, ref = zc.spawn_monitor(wait_for_one)
    assert isinstance(pid, zc.Pid)
    assert zc.is_alive(pid)
    zc.send(pid, "go")
    assert await zc.receive() == zc.Down(ref, pid, zc.Normal())
    assert not zc.is_alive(pid)


async def test_messages_arrive_once_and_in_sending_order() -> None:
    """Source: signal_SUITE:monitor_named_order."""

    async def collect(owner: zc.Pid) -> None:
        zc.send(owner, [await zc.receive() for _ in range(10_000)])

    reader = zc.spawn(collect, zc.self())
    for number in range(10_000):
        zc.send(reader, number)
    assert await zc.receive() == list(range(10_000))


async def test_receive_with_timeout_0_checks_the_mailbox_once() -> None:
    """Source: Erlang reference manual, receive ... after 0."""
    with pytest.raises(TimeoutError):
        await zc.receive(timeout_s=0)
    zc.send(zc.self(), "other")
    with pytest.raises(TimeoutError):
        await zc.receive(lambda message: message == "x", timeout_s=0)
    zc.send(zc.self(), "x")
    assert await zc.receive(lambda message: message == "x", timeout_s=0) == "x"
    assert await arriving(0) == ["other"]


async def test_send_to_a_dead_pid_is_dropped_and_to_an_unknown_name_raises() -> None:
    """Source: seen on OTP 25; erlang:send/2 with a name is badarg."""
    pid, _ = zc.spawn_monitor(arriving, 0)
    await zc.receive(zc.Down)
    zc.send(pid, "late")
    with pytest.raises(zc.NotRegistered) as caught:
        zc.send("nobody", "x")
    assert caught.value.name == "nobody"
    zc.send(("nobody", "nonode@nohost"), "never an error")


async def test_message_after_an_exit_signal_is_never_received() -> None:
    """Source: signal_SUITE:xm_sig_order."""
    handled: list[Any] = []

    async def loop() -> None:
        while True:
            handled.append(await zc.receive())

    pid, ref = zc.spawn_monitor(loop)
    zc.send(pid, 1)
    assert await arriving() == []
    zc.exit(pid, "bang")
    zc.send(pid, 2)
    assert await zc.receive() == zc.Down(ref, pid, "bang")
    assert handled == [1]


PATTERNS: list[tuple[Any, int]] = [
    (int, 1),
    (("order", ...), 3),
    (("order", int), 4),
    (("order", lambda number: number == "7"), 3),
    (("order", ..., ...), 5),
    ("text", 0),
    (True, 2),
    (1, 1),
    (lambda message: message is True, 2),
    (tuple, 3),
]


@pytest.mark.parametrize(("pattern", "position"), PATTERNS)
async def test_pattern_receives_the_first_message_that_matches(pattern: Any, position: int) -> None:
    """Source: receive with patterns; ``...`` is the underscore. Equal values of different types do not match."""
    messages: list[Any] = ["text", 1, True, ("order", "7"), ("order", 7), ("order", 7, None)]

    for message in messages:
        zc.send(zc.self(), message)
    assert await zc.receive(pattern) == messages[position]
    rest = await arriving(0)
    assert rest == messages[:position] + messages[position + 1 :]


async def test_union_of_types_matches_the_instances_of_each() -> None:
    for message in ("text", 1.5, ("k", None), 7):
        zc.send(zc.self(), message)
    assert await zc.receive(int | float) == 1.5
    assert await zc.receive(("k", int | None)) == ("k", None)
    assert await arriving(0) == ["text", 7]


async def decides_later(message: Any) -> bool:
    return bool(message)


class Decides:
    async def later(self, message: Any) -> bool:
        return bool(message)


NO_PATTERNS = [
    *[list[int], int | list[str], Any, ("k", dict[str, int]), typing.Union["int", "str"]],
    *[decides_later, Decides().later],
]


@pytest.mark.parametrize("pattern", NO_PATTERNS, ids=lambda pattern: type(pattern).__name__)
async def test_invalid_pattern_raises_config_error(pattern: Any) -> None:
    """Without the check each of these would match everything or nothing."""
    zc.send(zc.self(), "text")
    with pytest.raises(zc.ConfigError, match=r"is no pattern|is async"):
        await zc.receive(pattern, timeout_s=0)
    assert await arriving(0) == ["text"]


async def test_dictionary_belongs_to_its_process() -> None:
    """Source: process_test dictionary. Here it is a dict, with the operations of a dict."""

    async def looks(owner: zc.Pid) -> None:
        zc.send(owner, dict(zc.dictionary()))

    assert zc.dictionary() == {}
    zc.dictionary()["k"] = "v1"
    assert zc.dictionary().setdefault("k", "v2") == "v1"
    zc.dictionary()["k"] = "v2"
    assert [key for key, value in zc.dictionary().items() if value == "v1"] == []
    zc.spawn(looks, zc.self())
    assert await zc.receive() == {}
    assert zc.dictionary().pop("k") == "v2"
    assert zc.dictionary() == {}


async def test_process_info_of_a_live_a_dead_and_a_remote_process() -> None:
    """Source: process_test info/2; a remote pid is badarg on OTP 25."""
    owner = zc.self()
    pid = zc.spawn_link(zc.forever, name="sleeper")
    ref = zc.monitor(pid)
    zc.send(pid, "unread")
    assert await arriving() == []
    info = zc.process_info(pid)
    assert info is not None
    found = {key: info[key] for key in ("names", "links", "monitors", "watchers", "trap_exits", "queued", "status")}
    assert found == {
        "names": ["sleeper"],
        "links": [owner],
        "monitors": [],
        "watchers": [owner],
        "trap_exits": False,
        "queued": 1,
        "status": "waiting",
    }
    assert info["label"] == "forever"
    zc.unlink(pid)
    zc.exit(pid, zc.Kill())
    assert (await zc.receive(zc.Down)).ref == ref
    assert zc.process_info(pid) is None
    with pytest.raises(zc.ConfigError):
        zc.process_info(zc.Pid("b@10.0.0.7:7101", 1, 1))
