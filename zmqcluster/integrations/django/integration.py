"""DjangoIntegration: all that nodes, jobs and the test kit do for a program that uses Django.

They get the one instance from detection.py.
"""

import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from contextlib import suppress
from contextvars import Context
from datetime import tzinfo
from functools import partial
from typing import Any, Protocol, cast

from asgiref.sync import SyncToAsync, ThreadSensitiveContext
from django.apps import apps
from django.core.cache import caches
from django.core.signals import request_finished
from django.utils import timezone, translation

from zmqcluster.core import current_scheduler
from zmqcluster.errors import UsageError
from zmqcluster.integrations.django.caches import call_with_caches, use_cache_proxies
from zmqcluster.integrations.django.connections import ConnectionLender
from zmqcluster.integrations.django.handler_threads import HandlerThreads, uses_database_server
from zmqcluster.support.private_names import private_attribute


class NodeContext(ThreadSensitiveContext):
    """What the processes of a node have in place of the context of a request.

    It makes asgiref's ``sync_to_async`` run their calls in the threads of that node.
    """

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


class ThreadPoolInterface(Protocol):
    """A ``ThreadPool``, which is in a higher layer."""

    threads_max: int
    executor: Executor

    @property
    def extension(self) -> ThreadPoolInterface | None: ...

    def extend(self, wrapper: Callable[[Callable[[], Any], Context | None], Any], threads: Executor) -> None: ...


class DjangoIntegration:
    """It has no state: connections and threads belong to the thread pool of each event loop."""

    def manage_connections(self, pool: ThreadPoolInterface | None, context: Context) -> None:
        """Look after the connections of the functions in ``pool``, and of ``sync_to_async`` in copies of ``context``.

        A node calls this when it starts. In virtual time it has no pool.
        """
        context.run(use_cache_proxies)
        if pool is None:
            return
        if pool.extension is None:  # the nodes of a loop share it
            lender = ConnectionLender(2 * pool.threads_max)  # so many functions run at a time in the two pools
            pool.extend(partial(self._call_with_connections, lender), HandlerThreads(lender, pool.threads_max))
        extension = pool.extension
        assert extension is not None
        NodeContext(cast(Executor, extension), cast(HandlerThreads, extension.executor)).install(context)

    def uses_database_server(self) -> bool:
        """Whether Django is set up with a database other than SQLite."""
        return uses_database_server()

    def call_like_request[T](self, function: Callable[[], T], context: Context | None) -> T:
        """Call a function of the thread pool, which runs in ``context``, with caches that are closed afterwards.

        One that brings no context gets a new one: that of the thread would keep its language for the next function.
        """
        if context is None:
            context = Context()
            function = partial(context.run, function)
        context.run(use_cache_proxies)  # asgiref hides those that another thread has put there
        return call_with_caches(function)

    def leave_request(self) -> None:
        """Make the calling task use the node's threads and caches. It has the context of a request."""
        with suppress(UsageError):  # the loop has no node, or several
            adopt_node_context(current_scheduler().context)
            use_cache_proxies()

    def after_each_request(self, receiver: Callable[..., None]) -> Callable[[], None]:
        """Call ``receiver`` in each request's thread, after its response. Return a function that ends these calls."""

        def disconnect() -> None:
            request_finished.disconnect(receiver)

        request_finished.connect(receiver, weak=False)
        return disconnect

    def keeping_locale[T](self, step: Awaitable[T]) -> Awaitable[T]:
        """Return ``step`` in a form that restores the active language and time zone when it ends."""
        return keeping_locale(step)

    def _call_with_connections[T](
        self, lender: ConnectionLender, function: Callable[[], T], context: Context | None
    ) -> T:
        return lender.call(partial(self.call_like_request, function, context))


async def keeping_locale[T](step: Awaitable[T]) -> T:
    """Await one try of a step, and then restore the language and time zone, which Django keeps in context variables."""
    before = _active_locale()
    try:
        return await step
    finally:
        _activate_locale(*before)


def _active_locale() -> tuple[str | None, tzinfo]:
    return translation.get_language(), timezone.get_current_timezone()


def _activate_locale(language: str | None, zone: tzinfo) -> None:
    if timezone.get_current_timezone() is not zone:
        timezone.activate(zone)
    if language is None:
        translation.deactivate_all()
    elif translation.get_language() != language:
        translation.deactivate()  # usually enough, and the default language stays the one of the settings
        if translation.get_language() != language:
            translation.activate(language)
