"""The watched methods of the host thread's loop, and the wakes that wait for the end of a callback."""

import asyncio
import contextvars
import math
import socket
import sysconfig
import threading

import pytest

from zmqcluster import _core as core

pytestmark = pytest.mark.skipif(bool(sysconfig.get_config_var("Py_GIL_DISABLED")), reason="it needs the GIL")

COLOUR = contextvars.ContextVar("colour", default="none")


@pytest.fixture(params=["asyncio", "uvloop"])
def loop(request):
    loop = pytest.importorskip(request.param).new_event_loop()
    loop.set_debug(False)
    with core.LoopActivity(loop, None):
        yield loop
    assert "call_soon" not in vars(loop)
    loop.close()


def test_callbacks_get_their_arguments_and_contexts(loop):
    seen = []
    context = contextvars.Context()
    context.run(COLOUR.set, "red")

    def note(name):
        seen.append((name, COLOUR.get()))
        if len(seen) == 4:
            loop.stop()

    loop.call_soon(note, "cancelled").cancel()
    loop.call_soon(note, "soon", context=context)
    loop.call_soon_threadsafe(note, "threadsafe")
    loop.call_later(0.001, note, "later", context=context)
    loop.call_at(loop.time() + 0.001, note, "at")
    loop.run_forever()
    assert sorted(seen) == [("at", "none"), ("later", "red"), ("soon", "red"), ("threadsafe", "none")]


def test_readers_and_writers_get_their_arguments(loop):
    near, far = socket.socketpair()
    with near, far:
        loop.add_writer(far, lambda data: far.send(data) and loop.remove_writer(far), b"sent")
        received = loop.create_future()
        loop.add_reader(near, lambda size: received.set_result(near.recv(size)), 4)
        assert loop.run_until_complete(received) == b"sent"
        loop.remove_reader(near)


def test_failure_of_a_callback_names_it(loop):
    def fragile():
        raise ValueError

    failure = loop.create_future()
    loop.set_exception_handler(lambda _, context: failure.set_result(context["message"]))
    loop.call_soon(fragile)
    assert "fragile" in loop.run_until_complete(failure)


def test_loop_in_debug_mode_is_left_alone():
    with asyncio.Runner(debug=True) as runner, core.LoopActivity(runner.get_loop(), None):
        assert "call_soon" not in vars(runner.get_loop())


def start_sleeper(waiter):
    """Return a thread that has had its last check, so only the release of its lock ends its wait."""
    checked = threading.Event()
    thread = threading.Thread(target=waiter.wait, args=(math.inf, checked.set), daemon=True)
    thread.start()
    checked.wait()
    return thread


@pytest.mark.parametrize("has_process", [False, True])
def test_wake_in_a_batch_is_made_before_a_process_runs_or_at_the_end(connected, has_process):
    node, waiter = connected["a"], core.ThreadWaiter()
    sleeper = start_sleeper(waiter)
    was_asleep = []

    def note(limit_s):
        sleeper.join(limit_s)
        was_asleep.append(sleeper.is_alive())

    async def process():
        note(30)

    def batch():
        node.begin_batch()
        waiter.wake()
        note(0.01)
        if has_process:
            node.spawn(process())
        node.end_batch()
        loop.stop()

    loop = asyncio.new_event_loop()
    loop.set_debug(False)
    with core.LoopActivity(loop, None):
        loop.call_soon(batch)
        loop.run_forever()
    loop.close()
    if not has_process:
        note(30)
    assert was_asleep == [True, False]
