"""``zc.Bus``: publish, subscribe, request and serve, for code without an event loop."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from copy import copy
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack, overload

from zmqcluster.bus.awaits import refuse_await
from zmqcluster.bus.checks import checked_service, checked_subscribers, checked_topic
from zmqcluster.bus.endpoint import HISTORY_BYTES
from zmqcluster.bus.handlers.handler import Handler
from zmqcluster.bus.handlers.message_handler import prepare_handler
from zmqcluster.bus.handlers.program_watch import prepare_watch
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.lifecycle.own_node import BusOptions
from zmqcluster.bus.lifecycle.signals import call_at_signal, forget_at_signal
from zmqcluster.bus.message import Message
from zmqcluster.bus.portal import Portal, PortalCall, call_for_handle
from zmqcluster.bus.publisher import BusPublisher
from zmqcluster.bus.reruns import origin_of
from zmqcluster.bus.services.requester import REQUEST_TIMEOUT_S, REQUESTER
from zmqcluster.bus.services.servers import Server
from zmqcluster.bus.services.streams import ServiceStream
from zmqcluster.bus.subscriptions.backlog import BACKLOG_MAX, REPLAY_S
from zmqcluster.bus.subscriptions.block import OnLagged
from zmqcluster.bus.subscriptions.plan import SubscriptionOptions, SubscriptionPlan
from zmqcluster.bus.subscriptions.subscribers import wait_for_subscribers
from zmqcluster.bus.subscriptions.subscription import Subscription
from zmqcluster.core import ThreadWaiter
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.network.transport.fork_cleanup import fork_lock
from zmqcluster.program.lifespan import AsgiApplication, with_lifespan
from zmqcluster.support.constants import ENQUEUE_KEEP_S, ENQUEUE_TIMEOUT_S
from zmqcluster.support.interrupts import GuardedBlock, run_to_end

__all__ = ["Bus", "Service"]

T = TypeVar("T")


class Service:
    """What ``Bus.serve`` returns."""

    def __init__(self, portal: Portal, server: Server) -> None:
        self._portal = portal
        self._server = server

    def stop(self) -> None:
        """Take no more requests, and wait for those that have begun."""
        refuse_await("service.stop()")
        self._portal.check_may_block()
        stop = self._server.leave if self._server.is_calling() else self._server.stop
        self._portal.result(self._portal.clean_up(stop))


class Bus(GuardedBlock):
    """A message bus among the programs that use the same scope: ``with zc.Bus("factory") as bus:``.

    On one host it needs no settings. It is safe in threads, and starts at its first use, and again after a fork. The
    end of its block is as ``close``. Without a block it closes when the program exits, and only logs a failure.

    Args:
        scope: the name of the bus. It shares its topics with a ``PubSub`` of that scope.
        shutdown_s: the deadline of ``close``, by default 60 s.
        history_bytes: it keeps so much of its recent messages, to send them again after a cut or a pause. Each counts
            130 bytes more than its topic and its value. The Buses of a scope on one node share the largest history.
        node: as for ``zc.client``. Without ``node``, it uses the caller's node if there is one. Buses with
            equal arguments share a node. ``name="camera"`` is what tools show. With ``name="camera@10.0.0.5"`` it
            listens, so that other hosts can connect to it. ``health="127.0.0.1:9180"`` serves probes and metrics.
            ``store="docs.db"``, or the URL of PostgreSQL, keeps the messages of ``enqueue``.
    Raises:
        ConfigError: an argument is malformed.
        UsageError: it is used on its node's event loop, which needs ``AsyncBus``, or after it was closed.
    """

    def __init__(
        self,
        scope: str,
        *,
        shutdown_s: float | None = None,
        history_bytes: int = HISTORY_BYTES,
        **node: Unpack[BusOptions],
    ) -> None:
        refuse_await("with zc.Bus(...) as bus:")
        self._lifetime = Lifetime(scope, node, shutdown_s, history_bytes, is_blocking=True)
        self._publisher = BusPublisher(self._lifetime)
        self.scope = self._lifetime.scope

    def __repr__(self) -> str:
        return f"Bus({self.scope!r})"

    def __enter__(self) -> Self:
        self._lifetime.begin_block()
        try:
            self._lifetime.attachment()
        except BaseException:
            self._lifetime.end_block()
            raise
        return self

    def _begin_exit(self, error_type: object) -> Callable[[], None]:
        def wait() -> None:
            self._finish(attachment, may_raise=error_type is None)

        attachment = self._lifetime.end_block()  # the last call, because it must not be repeated once it has returned
        return wait

    def wrap(self, application: AsgiApplication) -> AsgiApplication:
        """Return the ASGI application with a lifespan, which closes this bus when the server stops gracefully.

        Without it, uvicorn exits before the bus is closed, and subscribers are told of a crash. The bus still starts
        at its first use, and a lifespan of ``application`` still runs. Unsent messages are only logged.
        """
        return with_lifespan(application, self._lifetime.closing)

    def close(self) -> None:
        """Finish the work of its handlers and servers, send what waits, and end its subscriptions and retained values.

        In a handler or a served function it returns at once, and the bus closes after that call.

        Raises:
            NoConnectionError: it has not reached a known receiver, or any configured address.
        """
        refuse_await("bus.close()")
        self._finish(run_to_end(self._lifetime.begin_close), may_raise=True)

    def _finish(self, attachment: BusAttachment | None, *, may_raise: bool) -> None:
        if attachment is not None and not attachment.waits_for_caller():
            attachment.portal.check_may_block()
            attachment.wait_until_closed()
            self._lifetime.finish_close(attachment, may_raise=may_raise)

    def publish(
        self, topic: str, value: object, headers: Mapping[str, str] | None = None, retain: bool = False
    ) -> None:
        """Send ``value``, as it is now, to the subscribers of ``topic``, if any. Waits while a connection is full.

        It never waits in a handler of logging, or on its node's event loop. There it drops what exceeds a reserve,
        and the subscribers get a gap.

        Args:
            topic: at most 256 characters, without wildcards.
            headers: texts that subscribers find in ``message.headers``; at most 16 KiB in all.
            retain: also give it to later subscribers, until it is replaced, ``unretain``, or the end of this bus.
        Raises:
            ConfigError, EncodeError, FrameTooLarge: nothing was sent. UsageError: too much is retained.
        """
        # The options are not keyword-only, because each such default would add 1.5 % to the cost of a message.
        self._publisher.publish(topic, value, retain, headers)

    def unretain(self, topic: str) -> None:
        """Drop the value that this bus retains for ``topic``, if any."""
        refuse_await("bus.unretain(topic)")
        topic = checked_topic(topic)
        attachment = self._lifetime.attachment()
        dropped = attachment.portal.outbox.put(attachment.endpoint.unretain, (topic,), confirm=True)
        if dropped is not None:
            attachment.portal.result(dropped)

    @overload
    def subscribe(
        self,
        topic: str | Iterable[str],
        kind: type[T],
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: OnLagged | None = None,
        backlog_max: int = BACKLOG_MAX,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> Subscription[T]: ...
    @overload
    def subscribe(
        self,
        topic: str | Iterable[str],
        kind: Any = None,
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: OnLagged | None = None,
        backlog_max: int = BACKLOG_MAX,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> Subscription[Any]: ...
    def subscribe(
        self,
        topic: str | Iterable[str],
        kind: Any = None,
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: OnLagged | None = None,
        backlog_max: int = BACKLOG_MAX,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> Subscription[Any]:
        """Return a subscription, which is in effect during its block: ``with bus.subscribe("sensor.>") as readings:``.

        Args:
            topic: a topic or a pattern. Between dots, ``*`` stands for one token, and a final ``>`` for the rest.
                A list of several gives one loop, in which the messages of each publisher keep their order.
            kind: the type of the values. A message that does not fit is logged, and is a gap.
            latest: keep only the newest unread message of each topic.
            queue: each message goes to only one of the subscriptions with this name.
            on_lagged: the reader calls it with a ``Lagged`` at each gap. By default a warning is logged.
            backlog_max: with more unread messages, the oldest are lost.
            replay_s: a message that could not be sent at once is sent later, if it is at most this old. Otherwise it
                is a gap. This is no deadline: a message that waits in a connection or in the backlog arrives late.
            past_s: begin this long in the past, as far as the running publishers have kept it.
            copy: with False, each numpy array is read-only, and where possible a view of the memory in which it has
                arrived. It never changes, and stays valid for as long as it is referenced.
        Raises:
            ConfigError: an argument is malformed, or ``queue`` is combined with several topics, ``latest``,
                ``replay_s`` or ``past_s``.
        """
        if inspect.iscoroutinefunction(on_lagged):
            raise ConfigError("zc.Bus cannot await on_lagged: define it with `def`, or use zc.AsyncBus")
        plan = SubscriptionPlan(
            self.scope,
            topic,
            kind,
            latest=latest,
            queue=queue,
            on_lagged=on_lagged,
            backlog_max=backlog_max,
            replay_s=replay_s,
            past_s=past_s,
            copy=copy,
        )
        return Subscription(self._lifetime, plan)

    @overload
    def on(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[T]], object],
        kind: type[T],
        **options: Unpack[SubscriptionOptions],
    ) -> Handler: ...
    @overload
    def on(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[Any]], object],
        kind: Any = None,
        **options: Unpack[SubscriptionOptions],
    ) -> Handler: ...
    def on(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[Any]], object],
        kind: Any = None,
        **options: Unpack[SubscriptionOptions],
    ) -> Handler:
        """Call ``function`` with each message, in the background and one at a time, until ``stop`` or ``close``.

        A plain function runs in a thread, and an async one on the node's loop. An exception is logged, and the next
        message is handled. The other arguments are those of ``subscribe``. In a notebook it is replaced as a server is.
        """
        refuse_await("bus.on(topic, function)")
        start = prepare_handler(self.scope, topic, function, kind, options)
        attachment = self._lifetime.attachment()
        return call_for_handle(attachment.portal, partial(start, attachment, None), Handler).result()

    def enqueue(
        self,
        topic: str,
        value: object,
        headers: Mapping[str, str] | None = None,
        *,
        id: str | None = None,
        keep_s: float = ENQUEUE_KEEP_S,
        timeout_s: float | None = ENQUEUE_TIMEOUT_S,
    ) -> str:
        """Store ``value`` for each stored queue that matches ``topic``, and return its id when it is on disk.

        Subscribers get a copy if they can take it at once. The other arguments are those of ``publish``.

        Args:
            id: by default a new one. A second message with this id and topic is dropped while the first is kept.
            keep_s: it is kept so long, and at least for ``timeout_s``. It stays until all its queues have handled it.
            timeout_s: for so long it retries while the store is unreachable.
        Raises:
            ConfigError, EncodeError, FrameTooLarge: nothing was stored.
            EnqueueError: the store has not confirmed it in time. It is safe to repeat the call with the error's ``id``.
        """
        with fork_lock:  # a child would wait forever for an import that is half done
            from zmqcluster.bus.stored_queues.enqueue import EnqueueCall  # slow to import

        refuse_await("bus.enqueue(topic, value)")
        return EnqueueCall(self._lifetime, topic, value, id, headers, keep_s, timeout_s).result()

    @overload
    def consume(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[T]], object],
        kind: type[T],
        *,
        queue: str,
        ordered: bool = False,
        concurrency: int = 1,
        retries: int = 10,
        timeout_s: float | None = None,
        past_s: float | None = None,
    ) -> Handler: ...
    @overload
    def consume(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[Any]], object],
        kind: Any = None,
        *,
        queue: str,
        ordered: bool = False,
        concurrency: int = 1,
        retries: int = 10,
        timeout_s: float | None = None,
        past_s: float | None = None,
    ) -> Handler: ...
    def consume(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[Any]], object],
        kind: Any = None,
        *,
        queue: str,
        ordered: bool = False,
        concurrency: int = 1,
        retries: int = 10,
        timeout_s: float | None = None,
        past_s: float | None = None,
    ) -> Handler:
        """Join the stored queue ``queue``, which gives each enqueued message to a free member until one has handled it.

        The function runs as that of ``on`` does. After a fault it may run twice for one ``message.id``.

        Args:
            ordered: one message is in progress among all members, in the order of ``enqueue``.
            concurrency: this member runs so many messages at a time.
            retries: after so many further tries a message is failed, and waits for ``zmqcluster queues``.
            timeout_s: then an async function is cancelled and retried. The message of a plain function is failed.
            past_s: a new queue begins with the kept messages that are at most this old; by default with all.
        Raises:
            ConfigError: an argument is malformed, or the queue is stored with other topics or another ``ordered``.
            NoConnectionError: the store was unreachable for 30 s.
        """
        with fork_lock:  # a child would wait forever for an import that is half done
            from zmqcluster.bus.stored_queues.member import prepare_member  # slow to import
            from zmqcluster.bus.stored_queues.plan import MemberPlan

        refuse_await("bus.consume(topic, function, queue=...)")
        plan = MemberPlan(self.scope, topic, function, kind, queue, ordered, concurrency, retries, timeout_s, past_s)
        attachment = self._lifetime.attachment()
        return call_for_handle(attachment.portal, partial(prepare_member(plan), attachment, None), Handler).result()

    def serve(
        self, name: str, function: Callable[..., object], *, concurrency: int = 1, cancellable: bool = False
    ) -> Service:
        """Answer the requests to ``name`` in the background, at most ``concurrency`` at a time.

        A plain function runs in a thread, and an async one on the node's loop. Servers of one name share the requests.
        In a notebook, it replaces the server that an earlier run has started with a function of the same name.

        Args:
            function: for ``request``, or a generator function for ``stream``.
            cancellable: cancel an async function when its caller has cancelled, has timed out, or is lost.
        """
        refuse_await("bus.serve(name, function)")
        name = checked_service(name, function, concurrency, cancellable)
        attachment = self._lifetime.attachment()
        origin = origin_of(self.scope, "serve", name, function)
        serve = partial(attachment.endpoint.serve, name, function, concurrency, origin, None, cancellable)
        return call_for_handle(attachment.portal, serve, Service).result()

    def request(self, name: str, *arguments: object, timeout_s: float | None = REQUEST_TIMEOUT_S) -> Any:
        """Call the function of one server of ``name``, and return its result.

        Raises:
            NoMember: no server has appeared within ``timeout_s``.
            RemoteError: the function has raised an exception.
            CallTimeout: there was no reply in time. The function may still run.
        """
        refuse_await("bus.request(name, ...)")
        return REQUESTER.request(self._lifetime, name, arguments, timeout_s)

    def stream(self, name: str, *arguments: object, timeout_s: float | None = REQUEST_TIMEOUT_S) -> ServiceStream:
        """Return the items of the generator of one server of ``name``: ``with bus.stream("scan", 10) as steps:``.

        Leaving the block closes the generator. The block's start and its loop raise as ``request`` does.

        Args:
            timeout_s: limits the wait for a server to begin, and then the wait for each item.
        """
        request = REQUESTER.new_request(name, arguments, timeout_s)
        return ServiceStream(self._lifetime, request)

    def subscribers(self, topic: str, *, min_count: int = 0, timeout_s: float | None = 10.0) -> list[str]:
        """Return the name of the program of each subscription that a message to ``topic`` would now reach, sorted.

        Each member of a queue counts, and no tool. It waits until there are at least ``min_count``.

        Raises:
            TimeoutError: there are fewer after ``timeout_s``. Its text names them.
        """
        refuse_await("bus.subscribers(topic)")
        wanted = checked_subscribers(topic, min_count, timeout_s)
        attachment = self._lifetime.attachment()
        return PortalCall(attachment.portal, partial(wait_for_subscribers, attachment.endpoint.topics, wanted)).result()

    def watch_programs(self, function: Callable[[str, bool], object]) -> Handler:
        """Call ``function(name, is_running)`` for each program with a Bus in this scope, and when one comes or goes.

        This program is among them, and copies with one name count as one. A program that is suspended or cut off counts
        as gone until it returns. The function runs as that of ``on`` does.
        """
        refuse_await("bus.watch_programs(function)")
        start = prepare_watch(self.scope, function)
        attachment = self._lifetime.attachment()
        return call_for_handle(attachment.portal, partial(start, attachment, None), Handler).result()

    def wait(self) -> None:
        """Return when the bus is closed or, in the main thread, at Ctrl-C or SIGTERM, unless that is ignored.

        Raises:
            NoConnectionError: the bus has lost its node.
        """
        refuse_await("bus.wait()")
        if self._lifetime.has_closed:
            return
        waiter = ThreadWaiter()
        try:
            call_at_signal(waiter.wake)
            attachment = self._lifetime.attachment()
            try:
                attachment.portal.call_at_end(waiter.wake)
                waiter.wait(inf, attachment.portal.check_of_wait())
            finally:
                run_to_end(attachment.portal.forget_at_end, waiter.wake)
        finally:
            run_to_end(forget_at_signal, waiter.wake)
        if attachment.failure is not None:
            raise copy(attachment.failure)

    if not TYPE_CHECKING:  # a type checker reports these mistakes itself

        def _refuse(self, *_: object) -> None:
            scope = repr(self.scope)
            raise UsageError(f"write `with zc.Bus({scope}) as bus:`, or `async with zc.AsyncBus({scope}) as bus:`")

        __aenter__ = __aexit__ = _refuse
