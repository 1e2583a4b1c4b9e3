"""NodeContext: makes asgiref's ``sync_to_async`` run the calls of a node's processes in the threads of that node."""

from __future__ import annotations

import inspect
from concurrent.futures import Executor
from contextlib import suppress
from contextvars import Context

from asgiref.sync import SyncToAsync, ThreadSensitiveContext
from django.apps import apps
from django.core.cache import caches

from zmqcluster.integrations.django.cache_proxy import use_cache_proxies
from zmqcluster.integrations.django.handler_threads import HandlerThreads
from zmqcluster.support.private_names import private_attribute

__all__ = ["NodeContext", "adopt_node_context"]


class NodeContext(ThreadSensitiveContext):
    """What the processes of a node have in place of the context of a request."""

    def __init__(self, executor: Executor, threads: HandlerThreads) -> None:
        if "executor" in inspect.signature(ThreadSensitiveContext).parameters:
            super().__init__(executor=executor)
        else:  # before asgiref 3.13, which Django still allows
            super().__init__()
            private_attribute("asgiref", SyncToAsync, "context_to_thread_executor")[self] = executor
        self._threads = threads

    def __bool__(self) -> bool:
        """Note the run of the calling task. ``sync_to_async`` asks this before it copies the context variables.

        It restores them after the call, so a run that the executor noted would be lost. asgiref has no public hook for
        this; ``HandlerThreads.submit`` raises if it is no longer asked.
        """
        is_new_run = self._threads.note_run()
        if is_new_run and apps.ready and not caches.all(initialized_only=True):
            use_cache_proxies()  # Django was set up after the node started, or a test has overridden CACHES
        return True

    def install(self, context: Context) -> None:
        """Enter this for good in ``context``.

        Entering also hides the thread of an ``async_to_sync`` around the node, which has the transaction of an async
        TestCase. So it is entered elsewhere, and only the variable that refers to it is copied.
        """
        entered = Context()
        with suppress(StopIteration):  # it awaits nothing
            entered.run(self.__aenter__().send, None)  # type: ignore[no-untyped-call]
        context.run(adopt_node_context, entered)


def adopt_node_context(source: Context) -> None:
    """Copy the NodeContext of ``source`` into the current context."""
    for variable, value in source.items():
        if type(value) is NodeContext:
            variable.set(value)
