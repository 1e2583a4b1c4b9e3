"""``zc.AsyncBus``: ``zc.Bus`` for async code.

Its methods check and encode their arguments at the call, and return a coroutine for the rest.

An open bus has an *attachment* to a node. The bus's ``Lifetime`` opens and closes the attachment, whose *portal* runs
calls on the node's event loop.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import asynccontextmanager, nullcontext
from copy import copy
from functools import cache, partial
from math import inf
from typing import TYPE_CHECKING, Any, Self, Unpack, overload

from zmqcluster.bus.awaits import Done, MustAwait, require_asyncio, require_await
from zmqcluster.bus.blocking import AsyncContract, Bus, ServerStream, StreamContract
from zmqcluster.bus.checks import WantedSubscribers, checked_service, checked_subscribers, checked_topic
from zmqcluster.bus.endpoint import HISTORY_BYTES
from zmqcluster.bus.handlers.background_calls import BackgroundCalls
from zmqcluster.bus.handlers.binding import HandlerBinding
from zmqcluster.bus.handlers.handler import AsyncHandler
from zmqcluster.bus.handlers.program_watch import prepare_watch
from zmqcluster.bus.handlers.start_handler import prepare_handler
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.lifecycle.own_node import BusOptions
from zmqcluster.bus.lifecycle.service_loop import stop_with_loop
from zmqcluster.bus.lifecycle.signals import call_at_signal, forget_at_signal
from zmqcluster.bus.message import Message, ServiceReply
from zmqcluster.bus.portal import Portal, PortalCall, call_for_handle
from zmqcluster.bus.publisher import BusPublisher
from zmqcluster.bus.services.proxy import new_proxy
from zmqcluster.bus.services.requester import REQUESTER
from zmqcluster.bus.services.servers import Server
from zmqcluster.bus.services.start import prepare_service
from zmqcluster.bus.services.streams import AsyncServiceStream
from zmqcluster.bus.shared_docstrings import documented_like
from zmqcluster.bus.subscriptions.consumers import current_consumer
from zmqcluster.bus.subscriptions.plan import OnLagged, SubscriptionOptions, SubscriptionPlan
from zmqcluster.bus.subscriptions.subscribers import wait_for_subscribers
from zmqcluster.bus.subscriptions.subscription import AsyncSubscription
from zmqcluster.core import TaskWaiter, skip_frame_of_publish
from zmqcluster.errors import UsageError
from zmqcluster.native.declared_errors import Raises
from zmqcluster.program.lifespan import AsgiApplication, with_lifespan
from zmqcluster.support.constants import ENQUEUE_KEEP_S, ENQUEUE_TIMEOUT_S, REPLAY_S, REQUEST_TIMEOUT_S
from zmqcluster.support.forks import fork_lock
lazy from zmqcluster.bus.stored_queues.handle import AsyncStoredQueue
lazy from zmqcluster.otp.child_spec import ChildSpec


class AsyncService:
    """A running service instance, as returned by ``AsyncBus.serve``."""

    def __init__(self, portal: Portal, server: Server) -> None:
        self._portal = portal
        self._server = server

    @inspect.markcoroutinefunction
    def stop(self) -> Coroutine[Any, Any, None]:
        """Stop accepting requests, and wait for the requests and streams in progress to finish.

        When awaited in the service's own function, ``stop`` does not wait for them.
        """
        require_await("service.stop()")
        return self._stop(self._server.is_calling())

    async def _stop(self, is_called_inside: bool) -> None:
        stop = self._server.leave if is_called_inside or self._server.is_calling() else self._server.stop
        await self._portal.outcome(self._portal.clean_up(stop))


@documented_like(Bus)
class AsyncBus:
    """A brokerless message bus with publish/subscribe, request/reply and stored queues, for asyncio code. In code
    without an event loop, use ``Bus``.

    An ``AsyncBus`` is also an ASGI lifespan, as in ``FastAPI(lifespan=bus)``, and can be the child of a supervisor.

    Example::

        async with zc.AsyncBus("factory") as bus, bus.subscribe("sensor.*") as readings:
            await bus.publish("sensor.oslo", 4.5)
            assert (await readings.get(timeout_s=5)).value == 4.5

    See ``Bus``.
    """

    def __init__(
        self,
        scope: str,
        *,
        shutdown_s: float | None = None,
        history_bytes: int = HISTORY_BYTES,
        **node: Unpack[BusOptions],
    ) -> None:
        self._lifetime = Lifetime(scope, node, shutdown_s, history_bytes, is_blocking=False)
        self._publisher = BusPublisher(self._lifetime)
        self.scope = self._lifetime.scope

    def __repr__(self) -> str:
        return f"AsyncBus({self.scope!r})"

    async def __aenter__(self) -> Self:
        self._lifetime.begin_async_block()
        try:
            attachment = await self._lifetime.async_attachment()
            attachment.on_block_begun(asyncio.current_task())
        except BaseException:
            self._lifetime.end_block()
            raise
        return self

    async def __aexit__(self, error_type: object = None, *_: object) -> None:
        try:
            if error_type is None and (publishing := self._lifetime.last_block_with_tasks()) is not None:
                await PortalCall(publishing.portal, partial(publishing.wait_for_tasks, current_consumer())).outcome()
        except BaseException as error:
            error_type = type(error)
            raise
        finally:
            attachment = self._lifetime.end_block(error_type=error_type)
            if error_type is not GeneratorExit:  # a process that is killed cannot wait
                await self._lifetime.until_closed(attachment, may_raise=error_type is None)

    @asynccontextmanager
    async def __call__(self, app: object = None) -> AsyncIterator[None]:
        """Keep the bus open during the lifespan of an ASGI application. Unsent messages are only logged."""
        await self.__aenter__()
        try:
            yield
        finally:
            await self._lifetime.until_closed(self._lifetime.end_block(), may_raise=False)

    def child_spec(self) -> ChildSpec:
        """Make the bus a child of a supervisor, as in ``zc.Supervisor.start_link([bus, Pricer])``.

        The bus uses the node of that supervisor. It opens before the later children start, and closes after they have
        stopped. It stays open while the supervisor restarts other children, also with ``strategy="one_for_all"``. If
        the bus has node settings that differ from those of that node, its start fails with ``ConfigError``.
        """
        with fork_lock:  # a forked child would wait forever for an import that is half done
            from zmqcluster.bus.lifecycle.supervised import child_spec_of

        return child_spec_of(self._lifetime)

    def wrap(self, application: AsgiApplication) -> AsgiApplication:
        """Add a lifespan to an ASGI application, so that the bus closes when the web server shuts down gracefully.

        See ``Bus.wrap``.
        """
        return with_lifespan(application, self._lifetime.closing)

    @inspect.markcoroutinefunction
    def close(self) -> Coroutine[Any, Any, None]:
        """Shut the bus down gracefully, within ``shutdown_s``.

        See ``Bus.close``.
        """
        require_await("bus.close()")
        return self._lifetime.until_closed(self._lifetime.begin_close(), may_raise=True)

    @skip_frame_of_publish
    @inspect.markcoroutinefunction
    def publish(
        self,
        topic: str,
        value: object,
        headers: Mapping[str, str] | None = None,
        retain: bool = False,
        *,
        wait: bool | None = None,
        timeout_s: float | None = None,
        queue: str | None = None,
    ) -> Coroutine[Any, Any, None]:
        """Send a message to the subscribers of a topic.

        Example::

            await bus.publish("orders.new", {"item": "bolt", "count": 3}, headers={"tenant": "acme"})

        See ``Bus.publish``.
        """
        return self._publisher.prepare(topic, value, retain, headers, wait, timeout_s, queue)

    def unretain(self, topic: str) -> Done:
        """Drop a retained value, so that later subscribers no longer receive it.

        This call never waits, so ``await`` is optional.

        See ``Bus.unretain``.
        """
        topic = checked_topic(topic)
        attachment = self._lifetime.running()
        if attachment is not None and attachment.is_open:
            attachment.portal.outbox.put(attachment.endpoint.unretain, (topic,), confirm=True)
        return Done()

    @overload
    def subscribe[T](
        self,
        topic: str | Iterable[str],
        kind: type[T],
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: OnLagged | None = None,
        backlog_max: int | None = None,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> AsyncSubscription[T]: ...
    @overload
    def subscribe(
        self,
        topic: str | Iterable[str],
        kind: Any = None,
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: OnLagged | None = None,
        backlog_max: int | None = None,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> AsyncSubscription[Any]: ...
    def subscribe(
        self,
        topic: str | Iterable[str],
        kind: Any = None,
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: OnLagged | None = None,
        backlog_max: int | None = None,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> AsyncSubscription[Any]:
        """Subscribe to one or more topics for the duration of an ``async with`` block.

        Do not await this call. ``on_lagged`` may be an async function.

        Example::

            async with bus.subscribe("sensor.>", float) as readings:
                await bus.publish("sensor.oslo", 4.5)
                message = await readings.get(timeout_s=5)  # or: async for message in readings:

        See ``Bus.subscribe``.
        """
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
        return AsyncSubscription(self._lifetime, plan)

    @overload
    def on[T](
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[T]], object],
        kind: type[T],
        **options: Unpack[SubscriptionOptions],
    ) -> Coroutine[Any, Any, AsyncHandler]: ...
    @overload
    def on(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[Any]], object],
        kind: Any = None,
        **options: Unpack[SubscriptionOptions],
    ) -> Coroutine[Any, Any, AsyncHandler]: ...
    @inspect.markcoroutinefunction
    def on(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[Any]], object],
        kind: Any = None,
        **options: Unpack[SubscriptionOptions],
    ) -> Coroutine[Any, Any, AsyncHandler]:
        """Call a handler in the background for each message of a topic, one message at a time.

        Example::

            handler = await bus.on("orders.*", lambda message: print(message.value), queue="packers")
            await handler.stop()

        See ``Bus.on``.
        """
        require_await("bus.on(topic, function)")
        return MustAwait(self._on(topic, HandlerBinding("on", function), kind, options), "bus.on(topic, function)")

    async def _on(
        self, topic: object, binding: HandlerBinding, kind: Any, options: SubscriptionOptions
    ) -> AsyncHandler:
        start = prepare_handler(self.scope, topic, binding, kind, options)
        if options.get("queue") is not None:
            (await self._lifetime.attachment_for_handler()).close_at_sigterm(asyncio.current_task())
        return await self._start_handler(start)

    async def _start_handler(self, start: Callable[..., Coroutine[Any, Any, BackgroundCalls]]) -> AsyncHandler:
        attachment = await self._lifetime.attachment_for_handler()
        starting = partial(start, attachment, asyncio.get_running_loop())
        return await call_for_handle(attachment.portal, starting, AsyncHandler).outcome()

    @inspect.markcoroutinefunction
    def enqueue(
        self,
        topic: str,
        value: object,
        headers: Mapping[str, str] | None = None,
        *,
        id: str | None = None,
        delay_s: float = 0,
        keep_s: float = ENQUEUE_KEEP_S,
        timeout_s: float | None = ENQUEUE_TIMEOUT_S,
    ) -> Coroutine[Any, Any, str]:
        """Store a message durably, for at-least-once delivery to every stored queue that matches its topic.

        Example::

            await bus.enqueue("documents.new", "invoice.pdf", id="invoice-17")

        See ``Bus.enqueue``.
        """
        checked_options, enqueue_in_task = _import_enqueue()
        require_await("bus.enqueue(topic, value)")
        options = checked_options(self._lifetime.scope, topic, headers, delay_s, keep_s, timeout_s)
        return MustAwait(enqueue_in_task(self._lifetime, options, value, id), "bus.enqueue(topic, value)")

    @inspect.markcoroutinefunction
    def enqueue_many(
        self,
        topic: str,
        values: Iterable[object],
        headers: Mapping[str, str] | None = None,
        *,
        ids: Iterable[str] | None = None,
        delay_s: float = 0,
        keep_s: float = ENQUEUE_KEEP_S,
        timeout_s: float | None = ENQUEUE_TIMEOUT_S,
    ) -> Coroutine[Any, Any, list[str]]:
        """Store one message for each of ``values``, in their order. This is much faster than a loop of ``enqueue``.

        ``values`` is an ordinary iterable, not an async one, and is read on the event loop.

        Example::

            paths = ["a.pdf", "b.pdf", "c.pdf"]
            await bus.enqueue_many("documents.new", paths, ids=paths)

        See ``Bus.enqueue_many``.
        """
        with fork_lock:
            from zmqcluster.bus.stored_queues.enqueue import checked_options
            from zmqcluster.bus.stored_queues.enqueue_many import EnqueueManyCall

        require_await("bus.enqueue_many(topic, values)")
        options = checked_options(self._lifetime.scope, topic, headers, delay_s, keep_s, timeout_s)
        call = EnqueueManyCall(self._lifetime, options, values, ids)
        return MustAwait(call.outcome(), "bus.enqueue_many(topic, values)")

    @overload
    def consume[T](
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[T]], object],
        kind: type[T],
        *,
        queue: str,
        ordered: bool = False,
        concurrency: int = 1,
        retries: int = 10,
        retry_on: type[Exception] | tuple[type[Exception], ...] | Callable[[Exception], object] = Exception,
        timeout_s: float | None = None,
        past_s: float | None = None,
    ) -> Coroutine[Any, Any, AsyncHandler]: ...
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
        retry_on: type[Exception] | tuple[type[Exception], ...] | Callable[[Exception], object] = Exception,
        timeout_s: float | None = None,
        past_s: float | None = None,
    ) -> Coroutine[Any, Any, AsyncHandler]: ...
    @inspect.markcoroutinefunction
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
        retry_on: type[Exception] | tuple[type[Exception], ...] | Callable[[Exception], object] = Exception,
        timeout_s: float | None = None,
        past_s: float | None = None,
    ) -> Coroutine[Any, Any, AsyncHandler]:
        """Start a consumer of a stored queue in the background, and create the queue if it does not exist.

        Example::

            async def process(message: zc.Message[str]) -> None:
                print("processed", message.value)

            await bus.consume("documents.*", process, str, queue="workers", concurrency=4)

        See ``Bus.consume``.
        """
        with fork_lock:  # a forked child would wait forever for an import that is half done
            from zmqcluster.bus.stored_queues.consumer import prepare_consumer  # slow to import
            from zmqcluster.bus.stored_queues.options import ConsumerOptions

        require_await("bus.consume(topic, function, queue=...)")
        binding = HandlerBinding("consume", function)
        function = binding.for_consumer(self.scope, queue)
        options = ConsumerOptions(
            self.scope, topic, function, kind, queue, ordered, concurrency, retries, retry_on, timeout_s, past_s
        )
        start = binding.starting(prepare_consumer(options, binding))
        return MustAwait(self._start_handler(start), "bus.consume(topic, function, queue=...)")

    def stored_queue(self, name: str) -> AsyncStoredQueue:
        """Return an object that counts, waits for, cancels and retries the messages of a stored queue.

        Do not await this call, but await the methods of its result.

        See ``Bus.stored_queue``.
        """
        with fork_lock:  # a forked child would wait forever for an import that is half done
            from zmqcluster.bus.stored_queues.handle import AsyncStoredQueue  # slow to import

        return AsyncStoredQueue(self._lifetime, name)

    @inspect.markcoroutinefunction
    def serve(
        self,
        name: str,
        function: Callable[..., object],
        *,
        concurrency: int = 1,
        cancellable: bool = False,
        raises: Raises = (),
    ) -> Coroutine[Any, Any, AsyncService]:
        """Start a service instance, which answers requests in the background.

        Example::

            async def add(a: int, b: int) -> int:
                return a + b

            await bus.serve("add", add, concurrency=4)
            assert await bus.request("add", 1, 2) == 3

        See ``Bus.serve``.
        """
        require_await("bus.serve(name, function)")
        name = checked_service(name, function, concurrency, cancellable)
        start = prepare_service(self.scope, name, HandlerBinding("serve", function), concurrency, cancellable, raises)
        return MustAwait(self._serve(function, start), "bus.serve(name, function)")

    async def _serve(
        self, function: Callable[..., object], start: Callable[..., Coroutine[Any, Any, Server]]
    ) -> AsyncService:
        attachment = await self._lifetime.attachment_for_handler()
        loop = None
        if asyncio.get_running_loop() is not attachment.portal.loop:
            loop = asyncio.get_running_loop()
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        may_lose_loop = is_async and not self._lifetime.has_block

        async def serve() -> Server:
            server = await start(attachment, loop)
            if loop is not None and may_lose_loop:
                stop_with_loop(attachment.portal, server, loop)
            return server

        return await call_for_handle(attachment.portal, serve, AsyncService).outcome()

    @inspect.markcoroutinefunction
    def request(
        self, name: str, *arguments: object, timeout_s: float | None = REQUEST_TIMEOUT_S
    ) -> Coroutine[Any, Any, Any]:
        """Send a request to one instance of a service, and wait for the reply.

        Example::

            await bus.serve("price", lambda item, count: 12 * count)
            assert await bus.request("price", "bolt", 3, timeout_s=2) == 36

        See ``Bus.request``.
        """
        return REQUESTER.prepare(self._lifetime, name, arguments, timeout_s)

    @overload
    def proxy[**P, T](  # type: ignore[overload-overlap]
        self, name: str, function: ServerStream[P, T], *, timeout_s: float | None = ..., raises: Raises = ...
    ) -> Callable[P, AsyncServiceStream[T]]: ...
    @overload
    def proxy[**P, T](  # type: ignore[overload-overlap]
        self, name: str, function: StreamContract[P, T], *, timeout_s: float | None = ..., raises: Raises = ...
    ) -> Callable[P, AsyncServiceStream[T]]: ...
    @overload
    def proxy[**P, T](
        self, name: str, function: AsyncContract[P, T], *, timeout_s: float | None = ..., raises: Raises = ...
    ) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def proxy[**P, T](
        self, name: str, function: Callable[P, T], *, timeout_s: float | None = ..., raises: Raises = ...
    ) -> Callable[P, Coroutine[Any, Any, T]]: ...
    def proxy(
        self, name: str, function: object, *, timeout_s: float | None = REQUEST_TIMEOUT_S, raises: Raises = ()
    ) -> Callable[..., Any]:
        """Return a callable that calls a service with the signature of ``function``, which is its *contract*.

        ``proxy`` itself is not awaited. Await each call, and use a stream with ``async with``.

        Example::

            async def price(item: str, *, count: int = 1) -> int:
                return {"bolt": 12}[item] * count

            await bus.serve("price", price, raises=KeyError)
            remote_price = bus.proxy("price", price, timeout_s=2, raises=KeyError)
            assert await remote_price("bolt", count=3) == 36

        See ``Bus.proxy``.
        """
        return new_proxy(self._lifetime, name, function, timeout_s, raises, is_async=True)

    @inspect.markcoroutinefunction
    def request_all(
        self, name: str, *arguments: object, min_count: int = 1, timeout_s: float | None = REQUEST_TIMEOUT_S
    ) -> Coroutine[Any, Any, list[ServiceReply]]:
        """Send a request to every instance of a service, concurrently, and wait for all replies.

        Example::

            await bus.serve("status", lambda: "ready")
            for reply in await bus.request_all("status", timeout_s=2):
                print(reply.program, reply.error or reply.value)

        See ``Bus.request_all``.
        """
        with fork_lock:  # a forked child would wait forever for an import that is half done
            from zmqcluster.bus.services.request_all import RequestToAll  # most programs never need it

        require_await("bus.request_all(name, ...)")
        request = RequestToAll(name, arguments, min_count, timeout_s)

        async def ask_all() -> list[ServiceReply]:
            with request.span or nullcontext():
                return request.replies_of(await request.call_on(await self._lifetime.async_attachment()).outcome())

        return MustAwait(ask_all(), "bus.request_all(name, ...)")

    def stream(self, name: str, *arguments: object, timeout_s: float | None = REQUEST_TIMEOUT_S) -> AsyncServiceStream:
        """Call a service that is a generator, and iterate over the items with ``async for`` as it yields them.

        Example::

            async def scan(count: int):
                for position in range(count):
                    yield position

            await bus.serve("scan", scan)
            async with bus.stream("scan", 3) as positions:
                assert [each async for each in positions] == [0, 1, 2]

        See ``Bus.stream``.
        """
        return AsyncServiceStream(self._lifetime, REQUESTER.new_request(name, arguments, timeout_s))

    @inspect.markcoroutinefunction
    def subscribers(
        self, topic: str, *, min_count: int = 0, timeout_s: float | None = 10.0
    ) -> Coroutine[Any, Any, list[str]]:
        """List the programs that subscribe to a topic, optionally waiting until there are enough subscriptions.

        See ``Bus.subscribers``.
        """
        require_await("bus.subscribers(topic)")
        finding = self._subscribers(checked_subscribers(topic, min_count, timeout_s))
        return MustAwait(finding, "bus.subscribers(topic)")

    async def _subscribers(self, wanted: WantedSubscribers) -> list[str]:
        attachment = await self._lifetime.async_attachment()
        waiting = partial(wait_for_subscribers, attachment.endpoint.topics, wanted)
        return await PortalCall(attachment.portal, waiting).outcome()

    @inspect.markcoroutinefunction
    def watch_programs(self, function: Callable[[str, bool], object]) -> Coroutine[Any, Any, AsyncHandler]:
        """Call a function in the background whenever a program with a Bus in this scope starts or stops.

        See ``Bus.watch_programs``.
        """
        require_await("bus.watch_programs(function)")
        return MustAwait(
            self._watch_programs(HandlerBinding("watch_programs", function)), "bus.watch_programs(function)"
        )

    async def _watch_programs(self, binding: HandlerBinding) -> AsyncHandler:
        return await self._start_handler(prepare_watch(self.scope, binding))

    @inspect.markcoroutinefunction
    def wait(self) -> Coroutine[Any, Any, None]:
        """Wait until the bus is closed, so that its handlers and services keep running.

        See ``Bus.wait``.
        """
        require_await("bus.wait()")
        return self._wait()

    async def _wait(self) -> None:
        if self._lifetime.has_closed:
            return
        require_asyncio()
        waiter = TaskWaiter()
        try:
            call_at_signal(waiter.wake_soon, self._lifetime.shutdown_s())
            attachment = await self._lifetime.async_attachment(only_sends=False)
            try:
                attachment.portal.call_at_end(waiter.wake)
                await waiter.wait(inf, attachment.portal.check_of_wait())
            finally:
                attachment.portal.forget_at_end(waiter.wake)
        finally:
            forget_at_signal(waiter.wake_soon)
        attachment.on_wait_ended()
        if attachment.failure is not None:
            raise copy(attachment.failure)

    if not TYPE_CHECKING:  # a type checker reports these mistakes itself

        def _refuse(self, *_: object) -> None:
            scope = repr(self.scope)
            raise UsageError(f"write `async with zc.AsyncBus({scope}) as bus:`, or `with zc.Bus({scope}) as bus:`")

        __enter__ = __exit__ = _refuse


async def attachment_of(bus: AsyncBus) -> BusAttachment:
    """Return the open attachment of ``bus``, for the gateway and the channel layer."""
    return await bus._lifetime.async_attachment()


def use_from_threads(bus: AsyncBus) -> None:
    """Do not run a node that only sends on a loop outside the main thread, because that loop may end after one call.

    Call this before ``bus`` starts.
    """
    bus._lifetime.expect_threads()


def use_across_loops(bus: AsyncBus) -> None:
    """Run the bus's own node in the background thread, where the node outlives the loop of the bus's first caller.

    Call this before ``bus`` starts.
    """
    bus._lifetime.prefer_thread()


@cache  # an import statement in each call would slow concurrent producers
def _import_enqueue() -> tuple[Callable[..., object], Callable[..., Coroutine[Any, Any, str]]]:
    with fork_lock:  # a forked child would wait forever for an import that is half done
        from zmqcluster.bus.stored_queues.enqueue import checked_options, enqueue_in_task  # slow to import
    return checked_options, enqueue_in_task
