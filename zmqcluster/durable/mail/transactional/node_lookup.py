"""Lookup of the node for code that runs outside of it, such as a view. The first of these is taken:

1. the node of the running test
2. the node that has started this thread, as for a step
3. a node of this OS process that has the ``Workers``, as their host or their client
4. the ``Background`` that is running
5. the latest ``zc.client`` that lists the ``Workers``, or else the only ``Background``. It is started
"""

from asyncio import AbstractEventLoop
from contextvars import copy_context
from functools import partial
from weakref import WeakValueDictionary

from zmqcluster.core import Scheduler, current_scheduler
from zmqcluster.errors import UsageError
from zmqcluster.runtime.lazy_nodes import LAZY_NODES, CurrentTest, LazyNode, current_test
from zmqcluster.support.forks import reset_in_child

NO_NODE = (
    "enqueue.using() finds no node for the workers {!r} in this process. Write cluster = zc.client(workers) in a "
    "module that is imported before. Nothing was sent"
)


SCHEDULERS: WeakValueDictionary[str, Scheduler] = WeakValueDictionary()  # by kind
reset_in_child(SCHEDULERS.clear)


def is_on_node() -> bool:
    try:
        return _is_running(current_scheduler())
    except UsageError:
        return False


def running_loop(kind: str) -> AbstractEventLoop | None:
    """Return the loop of the node; None if ``lazy_node`` has to start one."""
    for node in LAZY_NODES:
        node._stop_for_django_test()
    test = current_test()
    if test is not None and not _is_hosted_by_test(kind, test):
        lazy = _client_of(kind)
        if lazy is not None:
            return lazy._loop_of_test()  # which starts the workers
    if is_on_node():
        return current_scheduler().loop
    if test is not None and (_is_hosted_by_test(kind, test) or len(_backgrounds()) != 1):
        return test.loop_with(LazyNode, partial(test.running, None, ()))
    for each in (*copy_context().values(), SCHEDULERS.get(kind)):
        if type(each) is Scheduler and _is_running(each) and each.process_count:
            return each.loop
    return next(filter(None, (each._running_loop() for each in LAZY_NODES)), None)


def lazy_node(kind: str) -> LazyNode:
    """Return the client or the ``Background`` to start for a send to this kind. Raises UsageError if there is none."""
    client = _client_of(kind)
    if client is not None:
        return client
    backgrounds = _backgrounds()
    if len(backgrounds) != 1:
        raise UsageError(NO_NODE.format(kind))
    return backgrounds[0]


def _client_of(kind: str) -> LazyNode | None:
    return next((each for each in reversed(LAZY_NODES) if kind in (each._client_kinds() or ())), None)


def _backgrounds() -> list[LazyNode]:
    return [each for each in LAZY_NODES if each._client_kinds() is None]


def _is_hosted_by_test(kind: str, test: CurrentTest) -> bool:
    scheduler = SCHEDULERS.get(kind)
    return scheduler is not None and scheduler.loop is test.loop


def _is_running(scheduler: Scheduler) -> bool:
    return scheduler.loop.is_running() and not scheduler.has_left
