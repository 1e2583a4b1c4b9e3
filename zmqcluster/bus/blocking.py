"""``zc.Bus``: publish, subscribe, request and serve, for code without an event loop."""

import inspect
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import nullcontext
from copy import copy
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Self, Unpack, overload

from zmqcluster.bus import features
from zmqcluster.bus.awaits import refuse_await
from zmqcluster.bus.checks import checked_service, checked_subscribers, checked_topic
from zmqcluster.bus.endpoint import HISTORY_BYTES
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.lifecycle.own_node import BusOptions
from zmqcluster.bus.lifecycle.signals import call_at_signal, exit_if_terminated, forget_at_signal
from zmqcluster.bus.message import Message, ServiceReply
from zmqcluster.bus.portal import Portal, PortalCall, call_for_handle
from zmqcluster.bus.publisher import BusPublisher
from zmqcluster.bus.subscriptions.consumers import current_consumer
from zmqcluster.core import ThreadWaiter, skip_frame_of_publish
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.native.declared_errors import Raises
from zmqcluster.support.constants import ENQUEUE_KEEP_S, ENQUEUE_TIMEOUT_S, REPLAY_S, REQUEST_TIMEOUT_S
from zmqcluster.support.interrupts import GuardedBlock, run_to_end
lazy from zmqcluster.core import CallMethod
lazy from zmqcluster.otp.streams.method import StreamMethod

type Items[T] = Iterator[T] | AsyncIterable[T]
type ServerStream[**P, T] = StreamMethod[P, T]
type StreamContract[**P, T] = Callable[P, Items[T] | Awaitable[Items[T]]]
type AsyncContract[**P, T] = CallMethod[P, T] | Callable[P, Awaitable[T]]


class Service:
    """A running service instance, as returned by ``Bus.serve``. It runs until ``stop`` is called or the bus closes."""

    def __init__(self, portal: Portal, server: features.Server) -> None:
        self._portal = portal
        self._server = server

    def stop(self) -> None:
        """Stop accepting requests, and wait for the requests and streams in progress to finish.

        When called from the service's own function, ``stop`` does not wait for them.
        """
        refuse_await("service.stop()")
        self._portal.check_may_block()
        stop = self._server.leave if self._server.is_calling() else self._server.stop
        self._portal.result(self._portal.clean_up(stop))


class Bus(GuardedBlock):
    """A brokerless message bus with publish/subscribe, request/reply and stored queues. A ``Bus`` is thread-safe, and
    its methods block. In async code, use ``AsyncBus``.

    Programs that use the same scope share its topics and services. On one host they find each other without any
    configuration.

    The bus starts when it is first used, and starts again in a forked child. Leaving its block calls ``close``. Without
    a block, the bus closes when the program exits, and logs a failure to close instead of raising it.

    In the main thread, SIGTERM leaves the block and ends the program, unless the program has its own handler for that
    signal. A loop over a subscription first finishes its current message.

    Example::

        with zc.Bus("factory") as bus, bus.subscribe("sensor.*") as readings:
            bus.publish("sensor.oslo", 4.5)
            assert readings.get(timeout_s=5).value == 4.5

    Args:
        scope: The namespace for topics and services. A ``PubSub`` with the same scope shares its topics.
        shutdown_s: Maximum time that ``close`` may take, in seconds. The default, None, means 60 seconds. After SIGTERM
            it counts from the signal, and the process is killed if it is still running two seconds later.
        history_bytes: Memory for recently published messages, in bytes. They are replayed to subscribers that missed
            them during a network outage or a pause. Defaults to 8 MiB. Each message counts as its topic and value plus
            130 bytes. Buses with the same scope on one node share one history, with the largest size.
        **node: Settings of the node that holds the connections, as for ``zc.client``. Without any, the bus uses the
            caller's node if there is one. Buses with equal settings share a node. ``name="camera"`` names the program
            in tools and logs, and ``name="camera@10.0.0.5"`` also accepts connections from other hosts.
            ``health="127.0.0.1:9180"`` serves health probes and metrics. ``store="docs.db"``, or a PostgreSQL URL,
            selects the database for stored queues.
    Raises:
        ConfigError: An argument is invalid.
        UsageError: The bus is used after it was closed, or a blocking ``Bus`` is used on its node's event loop.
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
        self._requester: features.Requester | None = None  # faster to read than a name of ``features``
        self.scope = self._lifetime.scope

    def __repr__(self) -> str:
        return f"Bus({self.scope!r})"

    def __enter__(self) -> Self:
        self._lifetime.begin_block()
        try:
            self._lifetime.attachment().on_block_begun()
        except BaseException:
            self._lifetime.end_block()
            raise
        return self

    def _finish_work(self) -> None:
        if (attachment := self._lifetime.last_block_with_tasks()) is not None:
            attachment.portal.check_may_block()
            PortalCall(attachment.portal, partial(attachment.wait_for_tasks, current_consumer())).result()

    def _begin_exit(self, error_type: object) -> Callable[[], None]:
        def wait() -> None:
            self._finish(attachment, may_raise=error_type is None)

        # The last call, because it must not be repeated once it has returned.
        attachment = self._lifetime.end_block(error_type=error_type)
        return wait

    def wrap(self, application: features.AsgiApplication) -> features.AsgiApplication:
        """Add a lifespan to an ASGI application, so that the bus closes when the web server shuts down gracefully.

        Without the lifespan, uvicorn exits before the bus is closed, and subscribers see a crash. The bus still starts
        when it is first used. Messages that cannot be sent at shutdown are logged, and raise no error.

        Args:
            application: The ASGI application. Its own lifespan, if it has one, still runs.
        Returns:
            The ASGI application to pass to the web server.
        """
        return features.with_lifespan(application, self._lifetime.closing)

    def close(self) -> None:
        """Shut the bus down gracefully, within ``shutdown_s``.

        Handlers and services finish their work, pending messages are sent, subscriptions end, and retained values are
        dropped. When called from a handler or a service, ``close`` returns immediately, and the bus closes after that
        function has returned.

        Raises:
            NoConnectionError: Messages may be undelivered, because the bus could not reach a known subscriber, or could
                not reach any of its configured addresses. It is also raised if a queue group has not finished the
                messages that were published with ``wait=True``.
        """
        refuse_await("bus.close()")
        self._finish(run_to_end(self._lifetime.begin_close), may_raise=True)

    def _finish(self, attachment: BusAttachment | None, *, may_raise: bool) -> None:
        if attachment is not None and not attachment.waits_for_caller():
            attachment.portal.check_may_block()
            attachment.wait_until_closed()
            self._lifetime.finish_close(attachment, may_raise=may_raise)
            if may_raise:
                exit_if_terminated()

    @skip_frame_of_publish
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
    ) -> None:
        """Send a message to the subscribers of a topic.

        The topic need not have subscribers, and nothing is written to disk; use ``enqueue`` for messages that must
        survive a crash. The call waits while a subscription is full, so that a handler or a loop loses nothing, however
        slow it is. The call does not wait for a subscription with ``latest=True`` or ``backlog_max``.

        ``Bus.publish`` waits for no subscriber in a logging handler or on an event loop. A subscriber that is full then
        gets a gap.

        Example::

            bus.publish("orders.new", {"item": "bolt", "count": 3}, headers={"tenant": "acme"})

        Args:
            topic: The topic, such as ``"sensor.oslo"``: at most 256 characters, without wildcards.
            value: The payload. It is encoded during the call, so later changes to it do not affect the message.
            headers: Optional strings that subscribers find in ``message.headers``, at most 16 KiB in total.
            retain: If True, also deliver the value to later subscribers, until another retained value replaces it,
                ``unretain`` is called, or this bus closes. Defaults to False.
            wait: If False, never wait for a subscriber: one that is full drops its oldest messages. If True, wait until
                the topic has a subscription, and until every ordinary subscription and one consumer of each queue group
                have room, however long that takes. The default, None, waits only for subscriptions that are being read.
            timeout_s: With ``wait=True``, the maximum time to wait, in seconds. The default, None, means no limit.
            queue: With ``wait=True``, the queue group that must have a consumer. No other subscription can stand in for
                that group, and none is required. Defaults to None.
        Raises:
            ConfigError: An argument is invalid, or ``timeout_s`` or ``queue`` lacks ``wait=True``. Nothing was sent.
            EncodeError: The value cannot be encoded. Nothing was sent.
            FrameTooLarge: The encoded value is too large. Nothing was sent.
            TimeoutError: There was no subscription or no room within ``timeout_s``. Nothing was sent.
            Overloaded: The call is part of a deadlock of programs that all wait in ``publish``. Nothing was sent.
            NoConnectionError: The bus is closing, and has waited 5 seconds for a subscription. Nothing was sent.
            UsageError: The retained values of this scope would exceed 50,000 topics or 16 MiB. With ``wait=True``: the
                caller must not block, or is a handler that would wait for its own subscription. Nothing was sent.
        """
        self._publisher.publish(topic, value, retain, headers, wait, timeout_s, queue)

    def unretain(self, topic: str) -> None:
        """Drop a retained value, so that later subscribers no longer receive it.

        Args:
            topic: The topic that this bus published with ``retain=True``. If it has no retained value, nothing happens.
        Raises:
            ConfigError: The topic is invalid.
        """
        refuse_await("bus.unretain(topic)")
        topic = checked_topic(topic)
        attachment = self._lifetime.attachment()
        dropped = attachment.portal.outbox.put(attachment.endpoint.unretain, (topic,), confirm=True)
        if dropped is not None:
            attachment.portal.result(dropped)

    @overload
    def subscribe[T](
        self,
        topic: str | Iterable[str],
        kind: type[T],
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: features.OnLagged | None = None,
        backlog_max: int | None = None,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> features.Subscription[T]: ...
    @overload
    def subscribe(
        self,
        topic: str | Iterable[str],
        kind: Any = None,
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: features.OnLagged | None = None,
        backlog_max: int | None = None,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> features.Subscription[Any]: ...
    def subscribe(
        self,
        topic: str | Iterable[str],
        kind: Any = None,
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: features.OnLagged | None = None,
        backlog_max: int | None = None,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> features.Subscription[Any]:
        """Subscribe to one or more topics for the duration of a ``with`` block.

        A loss of messages is reported as a *gap*, through ``on_lagged`` or the log, unless the subscription has never
        heard from their publisher. To receive messages in the background, use ``on``.

        Example::

            with bus.subscribe("sensor.>", float) as readings:
                bus.publish("sensor.oslo", 4.5)
                message = readings.get(timeout_s=5)  # or: for message in readings:

        Args:
            topic: A topic, a pattern, or a list of them. Dots divide a topic into tokens; in a pattern, ``*`` matches
                one token and a final ``>`` matches one or more. The messages of each publisher arrive in order, also
                across the topics of a list.
            kind: The type of the values, such as a dataclass. A message that does not match the type is skipped,
                logged, and reported as a gap. The default, None, accepts any value.
            latest: If True, keep only the newest unread message of each topic. Defaults to False.
            queue: The name of a queue group. Each message goes to only one consumer of the group. By default the
                subscription receives every message.
            on_lagged: A function that is called with a ``Lagged`` when reading reaches a gap. By default a warning is
                logged.
            backlog_max: Maximum number of unread messages, beyond which the oldest are dropped. A publisher that passes
                ``wait=True`` waits instead, when the subscription holds this many of its messages. With the default,
                None, the subscription makes its publishers wait at 250,000 messages or 64 MiB, and a consumer in a
                queue group holds about a quarter of a second of work from publishers that pass ``wait=True``.
            replay_s: Maximum age, in seconds, of missed messages that are replayed after an outage. Older messages are
                reported as a gap. Defaults to 10. This is not an expiry time: a message that waits in a connection or
                in the backlog still arrives, however late.
            past_s: Start with the messages of the last ``past_s`` seconds, as far as running publishers still have them
                in their history. Defaults to 0.
            copy: If False, NumPy arrays are read-only and, where possible, views of the receive buffer. Such an array
                never changes, and stays valid for as long as it is referenced. Defaults to True.
        Returns:
            The subscription, which starts receiving when its block is entered.
        Raises:
            ConfigError: An argument is invalid, or ``queue`` is combined with several topics, ``latest``, ``replay_s``
                or ``past_s``.
        """
        if inspect.iscoroutinefunction(on_lagged):
            raise ConfigError("zc.Bus cannot await on_lagged: define it with `def`, or use zc.AsyncBus")
        plan = features.SubscriptionPlan(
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
        return features.Subscription(self._lifetime, plan)

    @overload
    def on[T](
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[T]], object],
        kind: type[T],
        **options: Unpack[features.SubscriptionOptions],
    ) -> features.Handler: ...
    @overload
    def on(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[Any]], object],
        kind: Any = None,
        **options: Unpack[features.SubscriptionOptions],
    ) -> features.Handler: ...
    def on(
        self,
        topic: str | Iterable[str],
        function: Callable[[Message[Any]], object],
        kind: Any = None,
        **options: Unpack[features.SubscriptionOptions],
    ) -> features.Handler:
        """Call a handler in the background for each message of a topic, one message at a time.

        If the handler raises an exception, the traceback is logged and the message is not retried. In a notebook,
        running the cell again replaces the earlier handler.

        A plain function runs in a thread. An async function runs on the caller's event loop with an ``AsyncBus``, and
        on the node's event loop with a ``Bus``.

        Example::

            handler = bus.on("orders.*", lambda message: print(message.value), queue="packers")
            handler.stop()

        Args:
            topic: A topic, a pattern such as ``"sensor.*"``, or a list of them.
            function: The handler, which is called with a ``Message``. Its first call may begin before ``on`` returns.
                It can be a server's ``@call`` or ``@cast`` method, which then runs through that server's mailbox. A
                method of ``self``, and any handler that a server's ``init`` registers, ends when that server exits. If
                the next instance registers it in ``init``, that instance gets the unread messages.
            kind: The type of the values, as for ``subscribe``. The default, None, accepts any value.
            **options: Any keyword arguments of ``subscribe``, such as ``queue`` or ``latest``.
        Returns:
            The running handler. It runs until you call its ``stop`` method or the bus closes.
        Raises:
            ConfigError: An argument is invalid, or ``function`` is the method of a worker's handle or of a name in a
                cluster-wide registry, and ``queue`` is missing.
        """
        refuse_await("bus.on(topic, function)")
        start = features.prepare_handler(self.scope, topic, features.HandlerBinding("on", function), kind, options)
        attachment = self._lifetime.attachment()
        if options.get("queue") is not None:
            attachment.close_at_sigterm()
        return call_for_handle(attachment.portal, partial(start, attachment, None), features.Handler).result()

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
    ) -> str:
        """Store a message durably, for at-least-once delivery to every stored queue that matches its topic.

        The call returns once the message is committed to the database given as ``store``. No consumer needs to be
        running. Ordinary subscribers also get a copy if they can receive it immediately.

        Example::

            bus.enqueue("documents.new", "invoice.pdf", id="invoice-17")
            bus.enqueue("mail.reminders", "ada@example.com", delay_s=3600)

        Args:
            topic: The topic: at most 256 characters, without wildcards.
            value: The payload, at most 128 MiB when encoded.
            headers: Optional strings that consumers find in ``message.headers``, at most 16 KiB in total.
            id: The message id, which serves as an idempotency key: a second message with the same id and topic, and an
                equal value, is dropped while the first is retained. By default a unique id is generated.
            delay_s: Time before a consumer may get the message, in seconds, by the database's clock. Defaults to 0.
                The call still returns at the commit, and subscribers get their copy then. A delayed message does not
                block an ordered queue while it waits. For a consumer, ``message.time_s`` is the time when it was due.
                A negative delay means no delay. A number that looks like the current Unix time is refused.
            keep_s: Minimum time to retain the message, in seconds, counted from when it is due. Defaults to one day,
                and is never less than ``timeout_s``. A message is not deleted until every matching queue has
                acknowledged it.
            timeout_s: How long to keep retrying while the store is unreachable, in seconds. Defaults to 30. None means
                no limit.
        Returns:
            The id of the message.
        Raises:
            ConfigError: An argument is invalid, or the bus has no store. Or no queue matches the topic, and a
                connected program consumes from another store. Nothing was stored.
            EncodeError: The value cannot be encoded. Nothing was stored.
            FrameTooLarge: The encoded value is too large. Nothing was stored.
            EnqueueError: The store did not confirm the message in time. It is safe to repeat the call with
                ``id=error.id``.
            KeyReused: A retained message has this id and another value, or was cancelled. Nothing was stored. It is not
                raised if a handler's retry passes on ``message.id`` with another value, or in a step that runs again.
        """
        refuse_await("bus.enqueue(topic, value)")
        options = features.checked_options(self._lifetime.scope, topic, headers, delay_s, keep_s, timeout_s)
        return features.enqueue_in_thread(self._lifetime, options, value, id)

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
    ) -> list[str]:
        """Store one message for each of ``values``, in their order. This is much faster than a loop of ``enqueue``.

        The messages are committed in chunks of up to 1,000 messages or about 1 MiB. The call is not atomic: consumers
        get the first chunks while it runs, and after an error those stay stored. Give ``ids`` to make it safe to repeat
        the call.

        Example::

            paths = ["a.pdf", "b.pdf", "c.pdf"]
            bus.enqueue_many("documents.new", paths, ids=paths)

        Args:
            topic: The topic of all the messages: at most 256 characters, without wildcards.
            values: The payloads: any iterable except a string, bytes, a mapping or a table such as a DataFrame. With
                ``ids``, and for a list or a tuple, all values are read and checked before anything is stored. Otherwise
                they are read chunk by chunk, so a generator of any length needs little memory.
            headers: Optional strings that consumers find in ``message.headers``, the same for all the messages.
            ids: One id for each value, as ``id`` of ``enqueue``. Ids and values are paired by position. By default
                unique ids are generated.
            delay_s: Time before a consumer may get a message, in seconds from the commit of its chunk. Defaults to 0.
            keep_s: Minimum time to retain each message, in seconds, counted from when it is due. Defaults to one day.
            timeout_s: How long to keep retrying each chunk while the store is unreachable, in seconds. Defaults to 30.
                None means no limit.
        Returns:
            The ids of the messages, in the order of ``values``, including those of dropped duplicates.
        Raises:
            ConfigError: An argument is invalid, ``ids`` and ``values`` differ in length or order, or the bus has no
                store.
            EncodeError: A value cannot be encoded.
            FrameTooLarge: An encoded value is too large.
            EnqueueError: The store did not confirm a chunk in time. ``error.confirmed_count`` is the number of messages
                that it has confirmed. Any other exception has that number in a note, unless it is 0.
            KeyReused: Some ids are in use for other values, or for cancelled messages. ``error.ids`` lists those ids.
                All other messages are stored.
        """
        refuse_await("bus.enqueue_many(topic, values)")
        options = features.checked_options(self._lifetime.scope, topic, headers, delay_s, keep_s, timeout_s)
        return features.EnqueueManyCall(self._lifetime, options, values, ids).result()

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
    ) -> features.Handler: ...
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
    ) -> features.Handler: ...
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
    ) -> features.Handler:
        """Start a consumer of a stored queue in the background, and create the queue if it does not exist.

        Each enqueued message goes to the next free consumer of the queue. The message is acknowledged when the handler
        returns, and retried with exponential backoff if the handler raises an exception. Delivery is at-least-once, so
        make the handler idempotent, with ``message.id`` as the key.

        A plain function runs in a thread. An async function runs on the caller's event loop with an ``AsyncBus``, and
        on the node's event loop with a ``Bus``.

        Example::

            def process(message: zc.Message[str]) -> None:
                print("processed", message.value)

            bus.consume("documents.*", process, str, queue="workers", concurrency=4)

        Args:
            topic: The topic, pattern, or list of them whose messages the queue receives.
            function: The handler, which is called with a ``Message``. It can be a server's ``@call`` method, of
                ``self`` or of a handle. Each message then changes the state of a durable server exactly once. A
                consumer with a method of ``self`` ends when that server exits.
            kind: The type of the values. A value that does not match the type fails the attempt. The default, None,
                accepts any value.
            queue: The name of the queue. Consumers of one queue share its messages, and each queue gets its own copy.
            ordered: If True, the queue handles one message at a time across all consumers, in the order of ``enqueue``,
                and a dead letter blocks the queue. Defaults to False.
            concurrency: Maximum number of messages that this consumer handles at the same time. Defaults to 1, and must
                be 1 for an ordered queue.
            retries: Number of attempts after the first. Defaults to 10. When all have failed, the message becomes a
                dead letter (state ``failed``), which you can retry or drop with ``zmqcluster queues``.
            retry_on: Which exceptions of the handler are retried: a class, a tuple of classes, or a function that gets
                the exception. Any other exception makes the message a dead letter at once. Defaults to ``Exception``.
                Lost leases, timeouts, values of the wrong type, a ``BrokenExecutor`` and failures to reach a server,
                a service or the store are always retried.
            timeout_s: Time limit for one attempt, in seconds. The default, None, means no limit. At the limit, an async
                handler is cancelled and the message is retried. A plain function cannot be cancelled, so its message
                becomes a dead letter. A server's method keeps running while its message is retried by other consumers,
                and its time in the mailbox does not count. A late success of either acknowledges the message.
            past_s: A new queue starts with the stored messages of the last ``past_s`` seconds. The default, None,
                includes all stored messages that match. Ignored if the queue already exists.
        Returns:
            The running consumer. It runs until you call its ``stop`` method or the bus closes.
        Raises:
            ConfigError: An argument is invalid, or the queue exists with different topics or a different ``ordered``.
            NoConnectionError: The store was unreachable for 30 seconds.
        """
        refuse_await("bus.consume(topic, function, queue=...)")
        binding = features.HandlerBinding("consume", function)
        function = binding.for_consumer(self.scope, queue)
        options = features.ConsumerOptions(
            self.scope, topic, function, kind, queue, ordered, concurrency, retries, retry_on, timeout_s, past_s
        )
        start = binding.starting(features.prepare_consumer(options, binding))
        attachment = self._lifetime.attachment()
        return call_for_handle(attachment.portal, partial(start, attachment, None), features.Handler).result()

    def stored_queue(self, name: str) -> features.StoredQueue:
        """Return an object that counts, waits for, cancels and retries the messages of a stored queue.

        This call does no I/O. The queue must exist by the time that you use the object, as in
        ``bus.stored_queue("workers").join()``.

        Args:
            name: The name of the queue, as given to ``consume`` in ``queue``.
        Raises:
            ConfigError: The name is malformed.
        """
        return features.StoredQueue(self._lifetime, name)

    def serve(
        self,
        name: str,
        function: Callable[..., object],
        *,
        concurrency: int = 1,
        cancellable: bool = False,
        raises: Raises = (),
    ) -> Service:
        """Start a service instance, which answers requests in the background.

        Requests are balanced across all instances with the same name. In a notebook, running the cell again replaces
        the earlier instance, provided that the function has kept its name.

        A plain function runs in a thread. An async function runs on the caller's event loop with an ``AsyncBus``, and
        on the node's event loop with a ``Bus``.

        Example::

            bus.serve("add", lambda a, b: a + b, concurrency=4)
            assert bus.request("add", 1, 2) == 3

        Args:
            name: The name of the service: at most 256 characters, without wildcards.
            function: Called with the arguments of each request; its result is the reply. A generator function
                answers ``stream`` instead. It can be a server's ``@call`` or ``@stream`` method, of ``self`` or of a
                handle. A service instance with a method of ``self`` ends when that server exits.
            concurrency: Maximum number of requests that this instance handles at the same time. Defaults to 1.
            cancellable: If True, cancel the function, which must be async, when its caller cancels, times out or is
                disconnected. By default a request that has started runs to completion.
            raises: The exception class, or tuple of classes, with which the function refuses a request. Such an
                exception is not logged, and reaches a caller whose ``proxy`` declares it too.
        Returns:
            The service instance. It runs until you call its ``stop`` method or the bus closes.
        Raises:
            ConfigError: An argument is invalid.
        """
        refuse_await("bus.serve(name, function)")
        name = checked_service(name, function, concurrency, cancellable)
        binding = features.HandlerBinding("serve", function)
        start = features.prepare_service(self.scope, name, binding, concurrency, cancellable, raises)
        attachment = self._lifetime.attachment()
        return call_for_handle(attachment.portal, partial(start, attachment, None), Service).result()

    def request(self, name: str, *arguments: object, timeout_s: float | None = REQUEST_TIMEOUT_S) -> Any:
        """Send a request to one instance of a service, and wait for the reply.

        Example::

            bus.serve("price", lambda item, count: 12 * count)
            assert bus.request("price", "bolt", 3, timeout_s=2) == 36

        Args:
            name: The name that was passed to ``serve``.
            *arguments: The positional arguments for the service's function.
            timeout_s: Maximum time to wait, in seconds, including the wait for an instance to appear. Defaults to 5.
                None means no limit.
        Returns:
            The result of the service's function.
        Raises:
            NoMember: No instance appeared within ``timeout_s``. The function did not run.
            Overloaded: Too many requests are already waiting, or all instances were busy until ``timeout_s``. The
                function did not run.
            RemoteError: The function raised an exception, the arguments do not fit it, or its result cannot be encoded.
            CallTimeout: No reply arrived in time. The function may have run, or may still be running.
            ClusterError: Another subclass is raised if the instance stopped or was disconnected before it replied. The
                function may have run.
            UsageError: The service is a generator, which must be read with ``stream``.
        """
        refuse_await("bus.request(name, ...)")
        return (self._requester or self._first_requester()).request(self._lifetime, name, arguments, timeout_s)

    def _first_requester(self) -> features.Requester:
        self._requester = features.REQUESTER
        return self._requester

    @overload
    def proxy[**P, T](
        self, name: str, function: ServerStream[P, T], *, timeout_s: float | None = ..., raises: Raises = ...
    ) -> Callable[P, features.ServiceStream[T]]: ...
    @overload
    def proxy[**P, T](
        self, name: str, function: StreamContract[P, T], *, timeout_s: float | None = ..., raises: Raises = ...
    ) -> Callable[P, features.ServiceStream[T]]: ...
    @overload
    def proxy[**P, T](
        self, name: str, function: AsyncContract[P, T], *, timeout_s: float | None = ..., raises: Raises = ...
    ) -> Callable[P, T]: ...
    @overload
    def proxy[**P, T](
        self, name: str, function: Callable[P, T], *, timeout_s: float | None = ..., raises: Raises = ...
    ) -> Callable[P, T]: ...
    def proxy(
        self, name: str, function: object, *, timeout_s: float | None = REQUEST_TIMEOUT_S, raises: Raises = ()
    ) -> Callable[..., Any]:
        """Return a callable that calls a service with the signature of ``function``, which is its *contract*.

        The proxy accepts keyword arguments, and checks all arguments against the contract before it sends them. An
        argument that you leave out takes the service's default. The result is decoded by the return annotation.

        If the contract returns an ``Iterator``, a ``Generator`` or one of their async forms, a call returns a stream,
        as ``stream`` does. It makes no difference whether the contract or the service is async.

        A call raises the errors of ``request``. It raises ``TypeError`` if its arguments do not fit the contract, and
        ``DecodeError`` if the result does not fit.

        Example::

            def price(item: str, *, count: int = 1) -> int:
                return {"bolt": 12}[item] * count

            bus.serve("price", price, raises=KeyError)
            remote_price = bus.proxy("price", price, timeout_s=2, raises=KeyError)
            assert remote_price("bolt", count=3) == 36

        Args:
            name: The name that was passed to ``serve``.
            function: The contract: the service's function, a server's method, or any function with the same signature.
                The proxy never calls it.
            timeout_s: Maximum time to wait in each call, in seconds, as for ``request`` and ``stream``. Defaults to 5.
                None means no limit.
            raises: The exception class, or tuple of classes, that a call raises as itself if the service declares it
                too. Any other exception of the service arrives as a ``RemoteError``.
        Returns:
            The proxy. Creating it sends nothing and does not start the bus, so a module can create it at import.
        Raises:
            ConfigError: An argument is invalid, or the return annotation is no type that can be sent.
        """
        return features.new_proxy(self._lifetime, name, function, timeout_s, raises, is_async=False)

    def request_all(
        self, name: str, *arguments: object, min_count: int = 1, timeout_s: float | None = REQUEST_TIMEOUT_S
    ) -> list[ServiceReply]:
        """Send a request to every instance of a service, concurrently, and wait for all replies.

        An instance that fails, is lost or does not answer in time has a reply with an ``error``. Its request is not
        sent to another instance. Only running instances are known, so pass ``min_count`` to notice a missing one.

        Example::

            bus.serve("status", lambda: "ready")
            for reply in bus.request_all("status", timeout_s=2):
                print(reply.program, reply.error or reply.value)

        Args:
            name: The name that was passed to ``serve``.
            *arguments: The positional arguments for the service's function.
            min_count: First wait until the service has at least this many instances. Defaults to 1.
            timeout_s: Maximum time for the whole call, in seconds, including the wait for ``min_count``. Defaults to 5.
                None means no limit.
        Returns:
            One ``ServiceReply`` for each instance, sorted by ``program``.
        Raises:
            ConfigError: An argument is invalid. No request was sent.
            EncodeError: An argument cannot be encoded. No request was sent.
            NoMember: There were fewer than ``min_count`` instances after ``timeout_s``. No request was sent.
        """
        refuse_await("bus.request_all(name, ...)")
        request = features.RequestToAll(name, arguments, min_count, timeout_s)
        with request.span or nullcontext():
            return request.replies_of(request.call_on(self._lifetime.attachment()).result())

    def stream(
        self, name: str, *arguments: object, timeout_s: float | None = REQUEST_TIMEOUT_S
    ) -> features.ServiceStream:
        """Call a service that is a generator, and iterate over the items as it yields them.

        Leaving the stream's block closes the remote generator. Entering the block and reading an item raise the same
        errors as ``request``.

        Example::

            def scan(count: int):
                yield from range(count)

            bus.serve("scan", scan)
            with bus.stream("scan", 3) as positions:
                assert list(positions) == [0, 1, 2]

        Args:
            name: The name that was passed to ``serve``.
            *arguments: The positional arguments for the generator function.
            timeout_s: Maximum time to wait for the stream to start, and then for each item, in seconds. Defaults to 5.
                None means no limit.
        Returns:
            The stream. The request is sent when its block is entered.
        """
        request = features.REQUESTER.new_request(name, arguments, timeout_s)
        return features.ServiceStream(self._lifetime, request)

    def subscribers(self, topic: str, *, min_count: int = 0, timeout_s: float | None = 10.0) -> list[str]:
        """List the programs that subscribe to a topic, optionally waiting until there are enough subscriptions.

        Each call queries the other programs, so do not make one for every message.

        Args:
            topic: A topic without wildcards. Subscriptions to patterns that match it are included.
            min_count: Wait until there are at least this many subscriptions. Defaults to 0.
            timeout_s: Maximum time to wait for ``min_count``, in seconds. Defaults to 10. None means no limit.
        Returns:
            A sorted list with one program name for each subscription, including each consumer of a queue group. Tools
            such as ``zmqcluster tap`` are left out.
        Raises:
            ConfigError: An argument is invalid.
            TimeoutError: There are still too few subscriptions after ``timeout_s``. The message lists those found.
        """
        refuse_await("bus.subscribers(topic)")
        wanted = checked_subscribers(topic, min_count, timeout_s)
        attachment = self._lifetime.attachment()
        wait = partial(features.wait_for_subscribers, attachment.endpoint.topics, wanted)
        return PortalCall(attachment.portal, wait).result()

    def watch_programs(self, function: Callable[[str, bool], object]) -> features.Handler:
        """Call a function in the background whenever a program with a Bus in this scope starts or stops.

        The function is first called for each program that is already running, including this one. Programs with the
        same name count as one. A program that is suspended or unreachable counts as stopped until it returns.

        A plain function runs in a thread. An async function runs on the caller's event loop with an ``AsyncBus``, and
        on the node's event loop with a ``Bus``.

        Args:
            function: Called as ``function(name, is_running)``, with the program's name and a bool. It can be a
                server's method, as for ``on``.
        Returns:
            The running handler. It runs until you call its ``stop`` method or the bus closes.
        Raises:
            ConfigError: ``function`` does not accept two arguments.
        """
        refuse_await("bus.watch_programs(function)")
        start = features.prepare_watch(self.scope, features.HandlerBinding("watch_programs", function))
        attachment = self._lifetime.attachment()
        return call_for_handle(attachment.portal, partial(start, attachment, None), features.Handler).result()

    def wait(self) -> None:
        """Block until the bus is closed, so that its handlers and services keep running.

        In the main thread, ``wait`` also returns at Ctrl-C or SIGTERM, unless the program ignores that signal.
        After SIGTERM, the rest of the bus's ``with`` block must end within ``shutdown_s``.

        Raises:
            NoConnectionError: The node on which the bus runs has stopped.
        """
        refuse_await("bus.wait()")
        if self._lifetime.has_closed:
            return
        waiter = ThreadWaiter()
        try:
            call_at_signal(waiter.wake, self._lifetime.shutdown_s())
            attachment = self._lifetime.attachment()
            try:
                attachment.portal.call_at_end(waiter.wake)
                waiter.wait(inf, attachment.portal.check_of_wait())
            finally:
                run_to_end(attachment.portal.forget_at_end, waiter.wake)
        finally:
            run_to_end(forget_at_signal, waiter.wake)
        attachment.on_wait_ended()
        if attachment.failure is not None:
            raise copy(attachment.failure)

    if not TYPE_CHECKING:  # a type checker reports these mistakes itself

        def _refuse(self, *_: object) -> None:
            scope = repr(self.scope)
            raise UsageError(f"write `with zc.Bus({scope}) as bus:`, or `async with zc.AsyncBus({scope}) as bus:`")

        __aenter__ = __aexit__ = _refuse

        def child_spec(self) -> None:
            """Raise ``ConfigError``: only an ``AsyncBus`` can be the child of a supervisor."""
            raise ConfigError(f"{self!r} is blocking, so it cannot be a child: use zc.AsyncBus({self.scope!r})")
