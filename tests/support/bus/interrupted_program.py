"""Interrupts each use of a blocking Bus at its moments, and checks both programs after each.

A *moment* is a place at which CPython may run a signal handler: the start of a Python function, and the return from a
built-in function or a constructor. A profiler counts them, and raises KeyboardInterrupt at one.
"""

import gc
import itertools
import logging
import signal
import sys
import threading
import time
from functools import partial

import zmqcluster as zc
from tests.support.bus.leftovers import endless, open_things
from zmqcluster.bus.portal import PortalCall
from zmqcluster.bus.services import generator
from zmqcluster.program.host.node_host import HOST

handles = {}  # an assignment, unlike a call of ``append``, is no moment
interrupts = []  # a notebook keeps the traceback, so no finalizer cleans up


def is_exempt_with_statement(frame):
    """A profiler also sees the ``__enter__`` that a ``with`` statement calls, but no signal handler runs there."""
    return frame.f_code.co_name != "__enter__"  # which makes an ordinary call, as in ``Condition``


def is_moment(frame, event, function):
    if event == "c_return" and function.__name__ == "__enter__" and is_exempt_with_statement(frame):
        return False
    if not (event in ("call", "c_return") or (event == "return" and frame.f_code.co_name == "__init__")):
        return False
    while frame is not None:
        if frame.f_code is threading.Condition.wait.__code__:  # Python may turn it into a RuntimeError there
            return False
        if frame.f_globals is vars(logging):  # it may keep its lock, and a busy machine adds warnings
            return False
        frame = frame.f_back
    return True


def interrupt(use, moment):
    """Return False if ``use`` has ended before that moment."""
    moments = itertools.count()
    error = KeyboardInterrupt()

    def profile(frame, event, function):
        if is_moment(frame, event, function) and next(moments) == moment:
            raise error

    def on_unraisable(dropped):
        """Python drops the exception of a finalizer."""
        if dropped.exc_value is error:
            interrupts.append(error)
        else:
            sys.__unraisablehook__(dropped)

    sys.unraisablehook = on_unraisable
    try:
        sys.setprofile(profile)
        use()
    except KeyboardInterrupt:
        interrupts.append(error)
    finally:
        sys.setprofile(None)
    was_raised = error.__traceback__ is not None
    assert was_raised == (error in interrupts), "the interrupt was swallowed"
    return was_raised


def publish(bus):
    bus.publish("state", 1)
    bus.publish("state", 2, retain=True)
    bus.unretain("state")


def ask(bus):
    assert bus.request("echo", 1, timeout_s=None) == 1
    assert bus.subscribers("orders") == []


def subscribe(bus, **options):
    with bus.subscribe("orders", **options) as orders:
        bus.publish("orders", 1)
        assert orders.get().value == 1


def skip_invalid(bus):
    """The reader's own thread counts and logs the invalid message and its gap."""
    with bus.subscribe("orders", int) as orders:
        bus.publish("orders", "no number")
        bus.publish("orders", 1)
        assert next(iter(orders)).value == 1


def stream(bus):
    with bus.stream("endless", timeout_s=None) as items:
        assert next(items) == 1


def on(bus, **options):
    handles["on"] = bus.on("orders", lambda order: None, **options)
    handles["on"].stop()


def serve(bus):
    handles["serve"] = bus.serve("extra", lambda: None)
    handles["serve"].stop()


def enqueue(bus):
    bus.enqueue("documents", 1)


def enqueue_many(bus):
    bus.enqueue_many("documents", iter([1, 2]), ids=iter("ab"))


def control_queue(bus):
    readers = bus.stored_queue("readers")
    readers.purge()
    readers.join()


def consume(bus):
    handles["consume"] = bus.consume("documents", lambda document: None, queue="readers")
    handles["consume"].stop()


def watch_programs(bus):
    handles["watch"] = bus.watch_programs(lambda name, is_running: None)
    handles["watch"].stop()


def wait(bus):
    """A signal ends it, as soon as it waits."""
    portal = bus._lifetime.current.portal

    def signal_then_check():
        signal.raise_signal(signal.SIGINT)
        return portal.check

    try:
        portal.check_of_wait = signal_then_check
        bus.wait()
    finally:
        del portal.check_of_wait


def block(_):
    with zc.Bus("plant"):
        pass


def close(_):
    with zc.Bus("plant") as other:
        other.close()


USES = [publish, ask, subscribe, skip_invalid, stream, on, serve, watch_programs, wait, block, close]
USES += [partial(subscribe, queue="packers"), partial(on, queue="packers")]


def run_peer():
    async def report():
        return open_things(bus)

    generator.STEP_GRACE_S = 0  # or each stream would take a second
    with zc.Bus("plant") as bus:
        bus.serve("echo", lambda value: value)
        bus.serve("endless", endless)
        bus.serve("report", report)
        print("ready")
        signal.alarm(600)
        signal.pause()  # ``bus.wait`` would change its state after "ready"


def state_of_both(bus):
    async def report():
        return open_things(bus)

    while handles:
        handles.popitem()[1].stop()
    handlers = [signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)]
    return bus.request("report", timeout_s=30), PortalCall(bus._lifetime.current.portal, report).result(), handlers


def check_moments(use, read_state, clean, first, step):
    """Return the number of interrupts."""
    use()  # a first use fills caches, so its moments are not those of later ones
    gc.disable()  # it would run finalizers at any moment
    moment = first
    while True:
        signal.alarm(60)
        was_interrupted = interrupt(use, moment)
        until_s = time.monotonic() + 20
        while (state := read_state()) != clean:
            if time.monotonic() > until_s:
                raise AssertionError(f"{use} at moment {moment}:\n{state}\n{clean}") from interrupts[-1]
            time.sleep(0.001)
        if not was_interrupted:
            return moment // step
        moment += step


def check_open_bus(first, step):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with zc.Bus("plant") as bus:
        read_state = partial(state_of_both, bus)
        read_state()
        clean = read_state()  # only once: a later reading might catch the end of the use before it
        print(*(check_moments(partial(use, bus), read_state, clean, first, step) for use in USES))


def check_stored_queues(first, step, store):
    """Their first use starts what stays until the close."""

    def read_state():
        queues = bus._lifetime.current.endpoint.start_stored_queues(None)
        return state_of_both(bus), len(queues.appender._calls), len(queues.of_node.wakeups._consumers)

    with zc.Bus("plant", store=store) as bus:
        consume(bus)
        read_state()
        clean = read_state()
        uses = (enqueue, enqueue_many, consume, control_queue)
        print(*(check_moments(partial(use, bus), read_state, clean, first, step) for use in uses))


def check_start_and_stop(first, step):
    """The only Bus of its program also starts and stops a node and a thread."""
    bus = zc.Bus("plant")

    def use():
        with bus:
            bus.publish("state", 1)

    def read_state():
        return len(HOST._leases), HOST.has_thread, bus._lifetime.blocks_count

    print(check_moments(use, read_state, (0, False, 0), first, step))
