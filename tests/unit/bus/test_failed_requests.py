"""What the caller and the server's log say about a request that fails."""

import asyncio
import traceback

import pytest

import zmqcluster as zc
from zmqcluster.support.node_log import FAILURES_LOGGED_MAX, INTERVAL_S


def set_exposure(ms: float, password: str = "hunter2", *more: int):
    return len(ms)


@pytest.mark.parametrize(
    ("arguments", "kind", "text"),
    [
        (["long"], "DecodeError", "argument 1 (ms) of the service 'expose': value must be float"),
        ([1.0, "", 1, "two"], "DecodeError", "argument 4 (*more) of the service 'expose': value must be int"),
        ([], "TypeError", "the service 'expose' takes (ms, password, *more), and got 0 arguments: missing a required"),
        ([1.0], "TypeError", "object of type 'float' has no len()"),
    ],
)
def test_a_wrong_argument_is_named(node, arguments, kind, text):
    with zc.Bus("lab") as bus:
        bus.serve("expose", set_exposure)
        with pytest.raises(zc.RemoteError) as raised:
            bus.request("expose", *arguments)
    assert raised.value.kind == kind and raised.value.text.startswith(text)
    assert isinstance(raised.value.error, zc.DecodeError) == (kind == "DecodeError")
    shown = "".join(traceback.format_exception(raised.value))
    assert "Malformed" not in shown and "hunter2" not in shown


async def fail(text):
    raise OSError(text)


async def ask(bus, *values):
    await asyncio.gather(*[bus.request("work", value) for value in values], return_exceptions=True)


async def test_a_traceback_is_logged_once_a_minute_and_the_rest_are_counted(node, caplog):
    async with zc.AsyncBus("lab") as bus:
        await bus.serve("work", fail)
        await ask(bus, *range(100))
        await asyncio.sleep(INTERVAL_S + 1)
        await ask(bus, *range(3))
    first, count, second, last_count = caplog.messages
    assert "in fail\n" in first and "in fail\n" in second
    assert "99 more" in count and "2 more" in last_count


async def test_many_kinds_of_failures_do_not_flood_the_log(node, caplog):
    async def fail_anew(number):
        raise type(f"Error{number}", (Exception,), {})

    async with zc.AsyncBus("lab") as bus:
        await bus.serve("work", fail_anew)
        await ask(bus, *range(100))
        assert len(caplog.messages) == FAILURES_LOGGED_MAX


async def test_the_log_has_no_secret_and_no_line_of_the_caller(node, caplog):
    async with zc.AsyncBus("lab") as bus:
        await bus.serve("work", fail)
        await ask(bus, "postgres://ada:hunter2@db password=hunter2\nERROR \x1b[2J")
    [message] = caplog.messages
    assert "hunter2" not in message and "\nERROR" not in message and "\x1b" not in message
