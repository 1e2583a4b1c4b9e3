"""Reads of an index: from the store, or through a host if the node has none. Each answer is complete, or an error."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from copy import deepcopy
from typing import Any, TypeVar

from zmqcluster.core import current_scheduler, hash64
from zmqcluster.errors import IndexNotReady, NoConnectionError, NoProcessError, NotExported, RemoteExit, UsageError
from zmqcluster.node_local import NodeKey
from zmqcluster.otp import erpc
from zmqcluster.otp.durable.indexes.definition import IndexDefinition
from zmqcluster.otp.durable.indexes.hosts import ask_hosts, hosted_classes
from zmqcluster.otp.durable.indexes.query import Query
from zmqcluster.otp.durable.indexes.saved_attributes import read_attributes
from zmqcluster.otp.durable.peer_requests import ask_any
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.saved_rows import saved_collections
from zmqcluster.otp.durable.rows.stored_format import ROWS
from zmqcluster.otp.durable.state_format import decode_state, encode_state, entry_of
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.index_store import Hit, IndexRange
from zmqcluster.stores.store import Key

__all__ = ["Found", "IndexReader", "ask_any_host"]

T = TypeVar("T")

# A node that has just started needs a moment for its catalog. Only the first callers wait, not all during a backfill.
PATIENCE_S, PAUSE_S = 3.0, 0.05
PATIENT_UNTIL: NodeKey[dict[tuple[str, str], float]] = NodeKey("durable.indexes.patience")
HOST_S = 30.0
NO_HOST = "this node has no store, and no connected node hosts the kind"
ROWS_TEXT = ROWS.encode()

Found = tuple[bytes, str, dict[str, Any] | None]  # the key and the name of a hit; its state, unless SQL has deleted it


class IndexReader:
    """The reads of one query. They raise IndexNotReady, and OSError if the store is unreachable."""

    def __init__(self, index: IndexDefinition, query: Query) -> None:
        self._index, self._query = index, query
        self._kind: str = index.fields.kind

    async def check_times(self) -> None:
        """Raise UsageError if a datetime of the query cannot be compared with the saved ones."""
        for others, problem in self._query.misfits.items():
            if (await self.page(others))[0]:
                raise UsageError(problem)

    def page(self, wanted: IndexRange) -> Awaitable[tuple[list[Found], bool]]:
        """Return the first hits, and whether there may be more."""
        return self._when_ready(self._read_page, wanted)

    def count(self) -> Awaitable[int]:
        return self._when_ready(self._read_count, self._query.range)

    async def _when_ready(self, read: Callable[[IndexRange], Awaitable[T]], wanted: IndexRange) -> T:
        scheduler, index = current_scheduler(), (self._kind, self._index.name)
        deadlines, is_retry = scheduler.node_local.setdefault(PATIENT_UNTIL, {}), False
        while True:
            try:
                result = await read(wanted)
            except OSError as problem:
                if is_retry or isinstance(problem, TimeoutError):
                    raise
                is_retry = True  # an idle connection fails once after a restart of the database
            except IndexNotReady:
                if index not in deadlines:
                    deadlines[index] = scheduler.loop.time() + PATIENCE_S
                    if self._kind in hosted_classes():
                        current_writer().indexes.refresh()
                if scheduler.loop.time() >= deadlines[index]:
                    raise
                await asyncio.sleep(PAUSE_S)
            else:
                deadlines.pop(index, None)
                return result

    async def _read_page(self, wanted: IndexRange) -> tuple[list[Found], bool]:
        if node().store is None:
            catalog, sent, has_more = await self._ask_host(read_for_client, wanted)
            await self._check(catalog)
            defaults = self._index.fields.defaults
            found = [(key, name, each and deepcopy(defaults) | decode_state(each)) for key, name, each in sent]
            return found, has_more
        store = current_writer().indexes.store_for(self._index.place)
        catalog, (hits, has_more) = await store.read_index(wanted)
        await self._check(catalog)
        found = await _with_attributes(self._index.fields, hits)
        if ROWS_TEXT not in b"".join([hit.saved.state or b"" for hit in hits]):
            return found, has_more
        for (_, name, saved), (_, _, state) in zip(hits, found, strict=True):
            if state is not None and (heads := entry_of(saved.state, ROWS)):
                entries = {ROWS: heads, LIFE: entry_of(saved.state, LIFE) or 0}
                for attribute, view in saved_collections(store, Key(self._kind, name), entries).items():
                    state.setdefault(attribute, view)
        return found, has_more

    async def _read_count(self, wanted: IndexRange) -> int:
        if node().store is None:
            catalog, count = await self._ask_host(count_for_client, wanted)
        else:
            catalog, count = await current_writer().indexes.store_for(self._index.place).count_index(wanted)
        await self._check(catalog)
        return int(count)

    async def _check(self, catalog: str | None) -> None:
        if node().store is not None:
            current_writer().check_stores()
            if catalog is None and await self._has_never_run():
                return
        self._query.check(catalog)

    async def _has_never_run(self) -> bool:
        """A store without a trace of a kind that others host may be the wrong one, which they tell a moment later."""
        if (await current_writer().indexes.store_for(self._index.place).scan_states(self._kind, "", 1)).items:
            return False
        return self._kind in hosted_classes() or not (await ask_hosts(self._kind)).declared

    async def _ask_host(self, function: Callable[..., Any], wanted: IndexRange) -> Any:
        return await ask_any_host(self._kind, self._index.name, function, tuple(wanted))


async def ask_any_host(kind: str, index: str, function: Callable[..., Any], *arguments: object) -> Any:
    """Return what an exported function returns on a host of the kind, for a node without a store.

    ``function`` returns None on a node that does not host the kind, and a text if the store is unreachable.

    Raises:
        OSError: no host can reach its store. IndexNotReady: there is no host.
    """
    store_error: OSError | None = None

    async def ask(peer: str) -> Any:
        nonlocal store_error
        reply = await erpc.call(peer, function, *arguments, timeout_s=HOST_S)
        if isinstance(reply, str):
            store_error = OSError(f"{peer} cannot reach its store: {reply}")
            return None
        return reply

    peers = node().nodes_without_clients()
    first = hash64(str(node().name).encode()) % len(peers) if peers else 0  # clients prefer different hosts
    host_is_gone = (NotExported, NoConnectionError, NoProcessError, RemoteExit)
    answer = await ask_any(peers[first:] + peers[:first], ask, skip_on=host_is_gone)
    if answer.value is None:
        raise store_error or IndexNotReady(kind, index, NO_HOST)
    return answer.value


async def _with_attributes(fields: Any, hits: list[Hit]) -> list[Found]:
    stored = [(name, saved) for _, name, saved in hits if saved.state is not None]
    states = iter(await read_attributes(fields, current_writer(), stored))
    return [(key, name, None if saved.state is None else next(states)) for key, name, saved in hits]


@remote(name="zmqcluster.indexes:read")
async def read_for_client(query: tuple[Any, ...]) -> tuple[str | None, list[tuple[Any, ...]], bool] | str | None:
    wanted = IndexRange(*query)
    if not (classes := hosted_classes().get(wanted.kind)):
        return None
    try:
        catalog, (hits, has_more) = await current_writer().indexes.store_for(wanted.index_name).read_index(wanted)
    except OSError as problem:
        return str(problem)
    found = await _with_attributes(classes[-1], hits)
    return catalog, [(key, name, None if each is None else encode_state(each)) for key, name, each in found], has_more


@remote(name="zmqcluster.indexes:count")
async def count_for_client(query: tuple[Any, ...]) -> tuple[str | None, int] | str | None:
    wanted = IndexRange(*query)
    if wanted.kind not in hosted_classes():
        return None
    try:
        return await current_writer().indexes.store_for(wanted.index_name).count_index(wanted)
    except OSError as problem:
        return str(problem)
