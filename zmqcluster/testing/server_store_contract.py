"""Contract tests of a store that talks to a server: outages, late requests and lost answers, made by a proxy.

A ``save`` may take several round trips, so a fault is injected at each of its packets in turn.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any
from unittest import SkipTest

from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Change, Key, Store
from zmqcluster.testing.fault_proxy import Direction, FaultProxy, ServerAddress
from zmqcluster.testing.row_store_contract import RowStoreContract, inbox, letter, put, row_change, row_rule, stored
from zmqcluster.testing.store_contract import (
    KEY,
    ContractBase,
    StoreContract,
    change,
    check,
    due,
    listed,
    load,
    rule,
    save,
)

POLL_S = 0.005
LOCKED_S = 1.0  # a request that takes longer is assumed to wait for a lock of the interrupted transaction

Saving = asyncio.Task[list[bool | None] | None]  # its result is None if the store could not be reached


async def retry[T](request: Callable[[], Awaitable[T]]) -> T:
    """Retry a request while the store is unreachable, as a node does."""
    while True:
        with suppress(OSError):
            return await request()
        await asyncio.sleep(POLL_S)


async def _unless_unreachable[T](request: Awaitable[T]) -> T | None:
    with suppress(OSError):  # includes TimeoutError
        return await request
    return None


async def _until(predicate: Callable[[], bool]) -> None:
    while not predicate():
        await asyncio.sleep(POLL_S)


class ServerContractBase(ContractBase):
    """How the tests of a contract put a proxy between a store and its server."""

    def server_address(self, database: Any) -> ServerAddress:
        """Override this method to return where the database server listens: a host and a port, or the path of a Unix
        socket.

        Args:
            database: The result of ``create_database``.
        """
        raise NotImplementedError(f"{type(self).__name__} needs the method server_address(database)")

    def open_store_at(self, database: Any, host: str, port: int) -> Store:
        """Override this method to return a store like ``open_store``, but one that connects through the test's proxy.

        Args:
            database: The result of ``create_database``.
            host: The address of the proxy.
            port: The port of the proxy.
        """
        raise NotImplementedError(f"{type(self).__name__} needs the method open_store_at(database, host, port)")

    def _open_behind_proxy(self) -> tuple[Store, FaultProxy]:
        proxy = FaultProxy(self.server_address(self._database))
        self._resources.callback(proxy.close)
        return self._closing(self.open_store_at(self._database, "127.0.0.1", proxy.port)), proxy

    async def _interrupted_saves(
        self,
        direction: Direction,
        before: Callable[[Key], Change] = lambda key: change("a", 0, b"old", key),
        held: Callable[[Key], Change] = lambda key: change("a", 0, b"held", key),
    ) -> AsyncIterator[tuple[Store, FaultProxy, list[Key], Saving]]:
        """Yield a save of two servers that follows ``before``, with its first packet held, then its second..."""
        for passed_count in count():
            store, proxy = self._open_behind_proxy()
            keys = [Key("donors", f"{name}{passed_count}") for name in "xy"]
            assert await save(store, *map(before, keys)) == [True, True]
            proxy.hold(direction, passed_count)
            request = save(store, *map(held, keys))
            saving = asyncio.create_task(_unless_unreachable(request))
            self._resources.callback(saving.cancel)
            while not (proxy.is_holding or saving.done()):
                await asyncio.sleep(POLL_S)
            if not proxy.is_holding:
                proxy.cut()
                assert await saving == [True, True]
                assert passed_count > 0, "save has returned before the server has answered, or has bypassed the proxy"
                return
            yield store, proxy, keys, saving

    async def _release_after[T](self, proxy: FaultProxy, request: Awaitable[T]) -> T:
        """Run ``request``, then deliver what is held; earlier only if ``request`` waits for that."""
        running = asyncio.ensure_future(request)
        self._resources.callback(running.cancel)
        await asyncio.wait([running], timeout=LOCKED_S)
        await asyncio.to_thread(proxy.release, self.timeout_s)
        return await running

    async def _before_cut[T](self, proxy: FaultProxy, request: Awaitable[T], saving: Saving) -> T:
        """Run ``request``, then lose the held answer to ``saving``; earlier only if ``request`` waits for that."""
        running = asyncio.ensure_future(request)
        self._resources.callback(running.cancel)
        await asyncio.wait([running], timeout=LOCKED_S)
        proxy.cut()
        result, _ = await self._release_after(proxy, asyncio.gather(running, saving))
        return result


class ServerStoreContract(StoreContract, ServerContractBase):
    """A pytest suite for a custom store that connects to a database server. It has the tests of ``StoreContract``, and
    also tests network faults and a crash of the server.

    Subclass it, and override these two methods in addition to ``create_database`` and ``open_store``.

    Example::

        def server_address(self, database):
            return "127.0.0.1", 6379

        def open_store_at(self, database, host, port):
            return RedisStore(f"redis://{host}:{port}/{database}")
    """

    def crash_server(self, database: Any) -> None:
        """Override this method to kill the database server, so that it loses what is only in its memory, and to start
        it again. Otherwise the test that needs it is skipped.

        Args:
            database: The result of ``create_database``.
        """
        raise SkipTest(f"{type(self).__name__} has no method crash_server(database)")

    @rule
    async def test_outage_raises_os_error_and_the_store_recovers(self, direct: Store) -> None:
        """Before the first connection, and after it. Any other error would end the servers that wait."""
        store, proxy = self._open_behind_proxy()
        identity = await direct.identity()
        for state in (b"1", b"2"):
            proxy.begin_outage()
            assert await _unless_unreachable(store.identity()) in (None, identity)  # a store may cache it
            for request in (load, listed, due):
                assert await _unless_unreachable(request(store)) is None, f"{request.__name__} hides the outage"
            for write in (check, save):
                assert await _unless_unreachable(write(store, change("a", 0, state))) is None, "it hides the outage"
            proxy.end_outage()
            assert await retry(partial(save, store, change("a", 0, state))) == [True]
            assert (await load(store)).state == state

    @rule
    async def test_late_request_does_not_replace_a_later_state(self, direct: Store) -> None:
        """The store has abandoned a request, which reaches the server after the next one of the same writer."""
        async for store, proxy, keys, saving in self._interrupted_saves("request"):
            proxy.cut()

            async def save_later(store: Store = store, key: Key = keys[0], saving: Saving = saving) -> object:
                await saving
                return await retry(partial(save, store, change("a", 0, b"later", key)))

            assert await self._release_after(proxy, save_later()) == [True]
            assert (await load(direct, keys[0])).state == b"later"

    @rule
    async def test_interrupted_batch_is_saved_as_a_whole_or_not_at_all(self, direct: Store) -> None:
        async for _, proxy, keys, saving in self._interrupted_saves("request"):
            states = await self._release_after(proxy, direct.load(keys))
            assert states[0].state == states[1].state
            proxy.cut()
            await saving

    @rule
    async def test_change_that_may_be_saved_is_not_reported_as_refused(self, direct: Store) -> None:
        """Its answer is lost, and another node builds on it. A store that retries by itself then returns None."""

        async def take_over(key: Key) -> bool:
            saved = await load(direct, key)
            return saved.state == b"held" and await save(direct, change("b", saved.revision, b"next", key)) == [True]

        async for _, proxy, keys, saving in self._interrupted_saves("answer"):
            is_taken_over = await self._before_cut(proxy, take_over(keys[0]), saving)
            answers = await saving
            assert answers is None or False not in answers
            assert not is_taken_over or (await load(direct, keys[0])).state == b"next"

    @rule
    async def test_acknowledged_change_survives_a_crash_of_the_server(self, store: Store) -> None:
        identity = await store.identity()
        assert await save(store, change("a", 0, b"1")) == [True]
        await asyncio.to_thread(self.crash_server, self._database)
        assert (await retry(partial(load, store, KEY))).state == b"1"
        assert await retry(self._open().identity) == identity

    @rule
    async def test_close_ends_all_connections(self, _: Store) -> None:
        store, proxy = self._open_behind_proxy()
        await save(store, change("a", 0, b"1"))
        await asyncio.gather(listed(store), due(store))
        await store.close()
        await _until(lambda: proxy.open_count == 0)


# --- a store that also has rows and mail


def _receiver_of(key: Key) -> Key:
    return Key("funds", key.name)


def _before(key: Key) -> Change:
    return row_change(1, key=key, sent=[letter(b"in", key)])


def _held(key: Key) -> Change:
    return row_change(2, key=key, written=put(b"k"), consumed=[b"in"], sent=[letter(b"out", _receiver_of(key))])


class ServerRowStoreContract(RowStoreContract, ServerContractBase):
    """A pytest suite for a custom store that connects to a database server. It has the tests of ``RowStoreContract``,
    and also tests network faults.

    Subclass it, and override the same four methods as for ``ServerStoreContract``.
    """

    @row_rule
    async def test_interrupted_change_is_committed_as_a_whole_or_not_at_all(self, direct: RowStore) -> None:
        async def contents(key: Key) -> list[object]:
            mail = [await inbox(direct, each) for each in (key, _receiver_of(key))]
            return [(await load(direct, key)).state, await stored(direct, key), *mail]

        async for _, proxy, keys, saving in self._interrupted_saves("request", _before, _held):
            found = await self._release_after(proxy, contents(keys[0]))
            assert found in ([b"a1", {}, [b"in"], []], [b"a2", {b"k": b"v"}, [], [b"out"]])
            proxy.cut()
            await saving

    @row_rule
    async def test_retry_after_a_lost_answer_sends_no_letter_twice(self, direct: RowStore) -> None:
        """The receiver consumes the letter while the answer is in transit."""

        async def consume(receiver: Key, number: int) -> bool:
            return await save(direct, row_change(number, key=receiver, consumed=[b"out"])) == [True]

        async for store, proxy, keys, saving in self._interrupted_saves("answer", _before, _held):
            receiver = _receiver_of(keys[0])
            is_consumed = await self._before_cut(proxy, consume(receiver, 1), saving)
            assert await retry(partial(save, store, *map(_held, keys))) == [True, True]
            assert await consume(receiver, 2) is not is_consumed
