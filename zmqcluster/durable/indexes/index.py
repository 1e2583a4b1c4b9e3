"""Index: finds the saved servers of a class by their attributes.

    Index         the declaration in the body of a class, with ``find`` and ``count``
    Query         their arguments as a range of keys, and the cursors of its pages
    Hits          the iterator that ``find`` returns, which reads a page at a time
    IndexReader   the reads: from the store, or through a *host*, a node that saves the kind, if this node has no store
    Cursors       the position after a hit, as an encrypted text for a URL

Each saved server has one *entry* in an index. Its *key* is the values of the indexed attributes, encoded so that the
order of bytes is the order of values. A *hit* is an entry that matches, with the state of its server.

The *catalog* of a kind says which indexes are complete. Each read gets it from the same snapshot of the store as the
entries and the states, so each answer is complete, or an error.

A *cursor* must contain the whole position, because its hit may change or vanish before the next page is read:

    position   length of the key's rest (2 bytes) | that rest, without the values of the query | name of the worker
    cursor     Base64 of: checksum (4) | IV (16) | the position, padded and encrypted

The position is often personal, such as an email address, so it is encrypted with SIV (Rogaway and Shrimpton, 2006). The
IV is HMAC-SHA-256 of the query and the position, and the cipher is HMAC-SHA-256 in counter mode. The *secret* comes
from the store's identity, which is random and which all programs of the store can read. A node without a store gets the
secret from a host, as a further field of the catalog.

A *plain* cursor, as release 0.10 writes it, has the position itself after another checksum. Both checksums need no
secret, so ``find`` refuses the cursor of another query before it reads anything.
"""

import asyncio
import copy
import hmac
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Callable, Mapping, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING, Any, Self
from zlib import crc32

from zmqcluster.core import current_scheduler
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.indexes.catalog import Catalog, Definition
from zmqcluster.durable.indexes.definition import (
    NO_COLUMNS,
    TYPE_NAMES,
    VALUE_BYTES_MAX,
    EncodedValue,
    Hints,
    IndexDefinition,
    encode_value,
)
from zmqcluster.durable.indexes.maintenance import ask_any_host, ask_hosts, hosted_classes
from zmqcluster.durable.indexes.saved_attributes import read_attributes
from zmqcluster.durable.rows.saved_rows import saved_collections
from zmqcluster.durable.rows.stored_format import AFTER_ALL_KEYS, AWARE_TAG, NAIVE_TAG, ROWS
from zmqcluster.durable.state.state_format import decode_state, encode_state, entry_of
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import (
    ConfigError,
    IndexNotReady,
    StateNotEncodable,
    UsageError,
)
from zmqcluster.native.brief_text import outline
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.index_store import Hit, IndexRange, IndexStore
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

ATTRIBUTES_MAX = 6  # a key must fit an index of PostgreSQL, beside the name of its worker
PAGE_HITS = 250
# A node that has just started needs a moment for its catalog. Only the first callers wait, not all during a backfill.
GRACE_S = 3.0
GRACE_PAUSE_S = 0.05
GRACE_ENDS_S: NodeKey[dict[tuple[str, str], float]] = NodeKey("durable.indexes.grace")  # by kind and index
CURSOR_SECRETS: NodeKey[dict[str, bytes]] = NodeKey("durable.indexes.secrets")  # by kind, from its first read on
ROWS_TEXT = ROWS.encode()
# By the tag of a datetime: the tag of those that it cannot be compared with, and the end of the error's text.
OTHER_TIMES = {
    AWARE_TAG: (NAIVE_TAG, "has a time zone, and saved values have none"),
    NAIVE_TAG: (AWARE_TAG, "needs a time zone"),
}
OTHER_PROGRAM = "the nodes have built it with other attributes, columns, defaults or version than this program has"

Found = tuple[bytes, str, dict[str, Any] | None]  # the key and the name of a hit; its state, unless SQL has deleted it

Position = tuple[bytes, str]  # the key and the name of a hit

IV_BYTES = 16
BLOCK_BYTES = 32  # a block of SHA-256. The padding to whole blocks also hides the exact length of a name
PLAIN, ENCRYPTED = 0, 1  # the initial value of the checksum
SECRET_FIELD = "cursor_secret"


class Index:
    """A secondary index, which finds durable servers by the values of their attributes. Declare it in the class body.

    Index entries are committed together with the state, so a caller that has received the reply to a change also finds
    that change in the index. A server that has never been saved is not found. States that were saved earlier are
    indexed in the background, once all nodes have the declaration.

    Example::

        class Order(zc.GenServer, durable="orders"):
            customer: str = ""
            by_customer = zc.Index("customer")

        async for key, state in Order.by_customer.find("ada"):
            print(key, state["customer"])

    Args:
        *attributes: The names of annotated attributes, in sort order. A ``StateMachine`` can also index ``"state"``.
        columns: The names of further attributes, for reports. The SQL view ``zmqcluster_index`` shows them beside
            ``attributes``. Defaults to none.
    Raises:
        ConfigError: The class lacks one of the attributes, or its type cannot be ordered. This is raised when the class
            is defined.
    """

    def __init__(self, *attributes: str, columns: Sequence[str] = ()) -> None:
        if not isinstance(columns, Sequence):
            raise ConfigError(f"columns is a tuple of names, not {columns!r}")
        self._attributes = attributes
        self._columns = (columns,) if isinstance(columns, str) else tuple(columns)
        self._definition: IndexDefinition | None = None
        if not all(isinstance(name, str) and name for name in (*attributes, *self._columns)):
            raise ConfigError(f'{self!r} takes the names of attributes, as in zc.Index("customer", "placed")')
        if not 1 <= len(set(attributes)) == len(attributes) <= ATTRIBUTES_MAX:
            raise ConfigError(f"{self!r} takes 1 to {ATTRIBUTES_MAX} different attributes")

    def find(
        self,
        *values: object,
        start: object = None,
        stop: object = None,
        reverse: bool = False,
        limit: int | None = None,
        after: str | None = None,
    ) -> Hits:
        """Iterate over the servers that match, in the order of the index, without waking any worker.

        The iteration is not a snapshot: a worker whose entry moves meanwhile may be missed, or appear twice.

        Args:
            *values: The values that the first attributes of the index must have.
            start: The lowest value of the next attribute. By default there is no lower bound.
            stop: Only include values of the next attribute that are below this one. By default there is no upper bound.
            reverse: If True, iterate in descending order. Defaults to False.
            limit: Maximum number of results. The default, None, means no limit.
            after: The ``cursor`` attribute of an earlier result, in order to fetch the next page.
        Returns:
            An async iterator of pairs: the key of a server, and its saved state as a dict.
        Raises:
            UsageError: A value or a bound has the wrong type, or the cursor belongs to a different query.
            IndexNotReady: The states that were saved earlier have not all been indexed yet.
            OSError: The store is unreachable.
        """
        return Hits(*self._query(values, start, stop), reverse, limit, after)

    async def count(self, *values: object, start: object = None, stop: object = None) -> int:
        """Return the number of servers that ``find`` would yield, without reading their states.

        Args:
            *values: The values that the first attributes of the index must have.
            start: The lowest value of the next attribute. By default there is no lower bound.
            stop: Only include values of the next attribute that are below this one. By default there is no upper bound.
        Raises:
            UsageError: A value or a bound has the wrong type.
            IndexNotReady: The states that were saved earlier have not all been indexed yet.
            OSError: The store is unreachable.
        """
        reader = IndexReader(*self._query(values, start, stop))
        await reader.check_times()
        return await reader.count()

    def _define(self, fields: Any, hints: Hints, name: str) -> IndexDefinition:
        return IndexDefinition(fields, hints, name, self._attributes, self._columns)

    def _query(self, values: Sequence[object], start: object, stop: object) -> tuple[IndexDefinition, Query]:
        index = self._definition
        if index is None:
            raise UsageError(f'{self!r} must stand in the body of a class with durable="...", and be used through that')
        return index, Query(index.fields.kind, index.name, index.stored, values, start, stop)

    def __repr__(self) -> str:
        columns = [f"columns={self._columns!r}"] if self._columns else []
        return f"Index({', '.join([*map(repr, self._attributes), *columns])})"


def indexes_in(cls: type[Any]) -> dict[str, Index]:
    """Return the indexes of a class and its parents, by name."""
    members = {name: member for each in reversed(cls.__mro__) for name, member in vars(each).items()}
    return {name: member for name, member in members.items() if issubclass(type(member), Index)}


def install_indexes(fields: Any, hints: Hints) -> tuple[IndexDefinition, ...]:
    """Give the class of these DurableFields a copy of each index, because a subclass is another kind."""
    definitions = []
    for name, declared in indexes_in(fields.cls).items():
        own = copy.copy(declared)
        own._definition = own._define(fields, hints, name)
        definitions.append(own._definition)
        setattr(fields.cls, name, own)
    return tuple(definitions)


class Query:
    """The arguments of ``find`` or ``count`` as a range of keys. It raises UsageError if they do not fit the index.

    Attributes:
        range: the entries that match.
        equal_values: the values that the first attributes must have; None if there are bounds too.
        misfits: ranges that must be empty, each with the text of its UsageError. An annotation does not say whether a
            datetime has a time zone, so only the entries can show that a bound cannot be compared with them.
    """

    def __init__(
        self, kind: str, name: str, definition: Definition, values: Sequence[object], start: object, stop: object
    ) -> None:
        self._kind = kind
        self._name = name
        self._definition = definition
        self._prefix = b""  # the encoded values, with which each key of the range begins
        self.misfits: dict[IndexRange, str] = {}
        has_bounds = start is not None or stop is not None
        if len(values) + has_bounds > len(definition["attributes"]):
            names = ", ".join(each for each, _ in definition["attributes"])
            raise UsageError(
                f"the index {name} has the attributes ({names}): give values for the first ones, and start= or stop= "
                f"for the next one. {len(values)} values{' and a bound' if has_bounds else ''} are too many"
            )
        for position, value in enumerate(values):
            self._prefix += self._encoded(position, value)
        first, end = self._bounds(len(values), start, stop) if has_bounds else (b"", AFTER_ALL_KEYS)
        self.equal_values = None if has_bounds else list(values)
        self.range = IndexRange(kind, name, self._prefix + first, self._prefix + end)

    @property
    def cursors(self) -> Cursors:
        return Cursors((self._kind, self._name, self._definition["attributes"]), self._prefix)

    def _encoded(self, position: int, value: object) -> bytes:
        """Return the bytes of a value of the attribute at ``position``. A datetime also adds to ``misfits``."""
        attribute, types = self._definition["attributes"][position]
        try:
            encoded = bytes(value) if type(value) is EncodedValue else encode_value(value, types)
        except ValueError as problem:
            raise UsageError(f"the value does not fit {attribute!r} of the index {self._name}: {problem}") from None
        if encoded[:1] in OTHER_TIMES:
            tag, misfit = OTHER_TIMES[encoded[:1]]
            others = IndexRange(self._kind, self._name, self._prefix + tag, self._prefix + _next_tag(tag))
            self.misfits[others] = f"the datetime does not fit {attribute!r} of the index {self._name}: it {misfit}"
        return encoded

    def _bounds(self, position: int, start: object, stop: object) -> tuple[bytes, bytes]:
        """Return the range between two bounds. It has only values of their type, so it never includes None."""
        first = b"" if start is None else self._encoded(position, start)
        end = b"" if stop is None else self._encoded(position, stop)
        if first and end and first[0] != end[0]:
            raise UsageError(f"start ({outline(start)}) and stop ({outline(stop)}) cannot be compared with each other")
        if max(len(first), len(end)) > VALUE_BYTES_MAX:
            raise UsageError(f"an index orders values by their first {VALUE_BYTES_MAX} bytes: give a shorter bound")
        if not first:
            return end[:1], end  # the tag alone comes before all values of its type
        if not end:
            return first, _next_tag(first)
        return first, max(first, end)

    def check(self, catalog_text: str | None) -> None:
        """Raise IndexNotReady unless what was read together with this catalog is complete."""
        catalog = Catalog.of(catalog_text)
        name = self._name
        if not catalog.is_complete(name, self._definition):
            is_other = name in catalog.names_with("complete")
            raise IndexNotReady(self._kind, name, OTHER_PROGRAM if is_other else catalog.describe(name))


def _next_tag(encoded: bytes) -> bytes:
    return bytes([encoded[0] + 1])


class Hits:
    """An asynchronous iterator over keys and states. It can be read once."""

    def __init__(
        self, index: IndexDefinition, query: Query, reverse: bool, limit: int | None, after: str | None
    ) -> None:
        if limit is not None and (type(limit) is not int or limit < 0):
            raise UsageError(f"limit is None, or an int of at least 0, not {limit!r}")
        self._index = index
        self._query = query
        self._reader = IndexReader(index, query)
        self._is_reversed = bool(reverse)
        self._left_count = limit
        self._after = after
        self._is_after_plain = after not in (None, "") and query.cursors.is_plain(after)
        self._read_to: Position | None = None
        self._yielded_to: Position | None = None
        self._page: list[tuple[bytes, str, dict[str, Any]]] = []  # in reverse, so that the next hit is popped
        self._has_more = True
        self._has_read = False

    @property
    def cursor(self) -> str | None:
        """After the loop: the ``after=`` of the next page, as a text for a URL. None if there are no more hits."""
        if not self._has_read:
            raise UsageError("cursor is known after the loop: write `async for key, state in hits` first")
        if not (self._page or self._has_more):
            return None
        return "" if self._yielded_to is None else self._query.cursors.after(self._yielded_to, self._reader.secret)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> tuple[str, dict[str, Any]]:
        while not self._page and self._has_more:  # also after the limit: ``cursor`` must know if there are more
            await self._read()
        if not self._page or self._left_count == 0:
            raise StopAsyncIteration
        if self._left_count is not None:
            self._left_count -= 1
        key, name, state = self._page.pop()
        self._yielded_to = key, name
        return name, state

    async def _read(self) -> None:
        """Read the next page, and leave out the hits whose state is gone or does not match."""
        if not self._has_read and self._query.misfits:
            await self._reader.check_times()
        if not self._has_read and self._after:
            self._read_to = self._yielded_to = await self._first_position()
        count_max = PAGE_HITS if self._left_count is None else min(PAGE_HITS, self._left_count + 1)
        wanted = self._query.range._replace(count_max=count_max, is_reversed=self._is_reversed, after=self._read_to)
        found, self._has_more = await self._reader.page(wanted)
        self._has_read = True
        if found:
            self._read_to = found[-1][:2]
        page: list[Any] = [hit for hit in reversed(found) if hit[2] is not None]
        self._page = page if self._are_equal(page) else [hit for hit in page if self._fits(hit[2])]

    async def _first_position(self) -> Position:
        reader, cursors = self._reader, self._query.cursors
        await reader.learn_secret()
        position = cursors.position_of(self._after, reader.secret)
        # Anybody can write a plain cursor. With arbitrary positions, a binary search would find the name of a hit.
        if self._is_after_plain and reader.secret is not None and not await reader.has_entry(position):
            raise cursors.error_for(self._after)
        return position

    def _are_equal(self, page: list[Any]) -> bool:
        """Whether all hits have the values of a query without bounds. This check is far quicker than ``_fits``."""
        values = self._query.equal_values
        if values is None:
            return False
        for name, value in zip(self._index.names, values, strict=False):
            if [state.get(name) for _, _, state in page].count(value) < len(page):
                return False
        return True

    def _fits(self, state: dict[str, Any]) -> bool:
        """Whether a state matches the query. It may not if it was written without withdrawing the index."""
        try:
            return self._query.range.start <= self._index.key_of(state) < self._query.range.end
        except StateNotEncodable:
            return False

    if not TYPE_CHECKING:

        def __await__(self):
            raise UsageError(
                "find() returns an asynchronous iterator: write [hit async for hit in index.find(...)], "
                "or in sync code cluster.iterate(index.find, ...)"
            )

        __iter__ = __await__


class IndexReader:
    """The reads of one query. They raise IndexNotReady, and OSError if the store is unreachable.

    Attributes:
        secret: that of the cursors. It is known once a page has been read, unless a host of release 0.10 has read it.
    """

    def __init__(self, index: IndexDefinition, query: Query) -> None:
        self._index = index
        self._query = query
        self._kind: str = index.fields.kind
        self.secret: bytes | None = None

    async def learn_secret(self) -> None:
        self.secret = _known_secrets().get(self._kind)
        if self.secret is None:
            await self.page(self._query.range)

    async def has_entry(self, position: Position) -> bool:
        """Whether the entry at a position exists: it is the one before the next. The store chooses their order."""
        of_key = self._query.range._replace(start=position[0], end=position[0] + b"\0")
        later, _ = await self.page(of_key._replace(after=position))
        found, _ = await self.page(of_key._replace(is_reversed=True, after=later[0][:2] if later else None))
        return [hit[:2] for hit in found] == [position]

    async def check_times(self) -> None:
        """Raise UsageError if a datetime of the query cannot be compared with the saved ones."""
        for others, problem in self._query.misfits.items():
            found, _ = await self.page(others)
            if found:
                raise UsageError(problem)

    def page(self, wanted: IndexRange) -> Awaitable[tuple[list[Found], bool]]:
        """Return the first hits, and whether there may be more."""
        return self._when_ready(self._read_page, wanted)

    def count(self) -> Awaitable[int]:
        return self._when_ready(self._read_count, self._query.range)

    async def _when_ready[T](self, read: Callable[[IndexRange], Awaitable[T]], wanted: IndexRange) -> T:
        """Run a read. Retry it once after an error of the connection, and during the grace period of the index."""
        scheduler = current_scheduler()
        index = (self._kind, self._index.name)
        deadlines = scheduler.node_local.setdefault(GRACE_ENDS_S, {})
        is_retry = False
        while True:
            try:
                result = await read(wanted)
            except OSError as problem:
                if is_retry or isinstance(problem, TimeoutError):
                    raise
                is_retry = True  # an idle connection fails once after a restart of the database
            except IndexNotReady:
                if index not in deadlines:
                    deadlines[index] = scheduler.loop.time() + GRACE_S
                    if self._kind in hosted_classes():
                        current_writer().indexes.refresh()
                if scheduler.loop.time() >= deadlines[index]:
                    raise
                await asyncio.sleep(GRACE_PAUSE_S)
            else:
                deadlines.pop(index, None)
                return result

    async def _read_page(self, wanted: IndexRange) -> tuple[list[Found], bool]:
        if node().store is None:
            catalog, sent, has_more = await self._ask_host(read_for_client, wanted)
            await self._check(catalog)
            if (secret := secret_in(catalog)) is not None:
                _known_secrets()[self._kind] = secret
            self.secret = _known_secrets().get(self._kind)
            defaults = self._index.fields.defaults
            found = [(key, name, each and deepcopy(defaults) | decode_state(each)) for key, name, each in sent]
            return found, has_more
        store = current_writer().indexes.store_for(self._index.place)
        catalog, (hits, has_more) = await store.read_index(wanted)
        await self._check(catalog)
        self.secret = await _own_secret(store, self._kind)
        found = await _with_attributes(self._index.fields, hits)
        if ROWS_TEXT not in b"".join([hit.saved.state or b"" for hit in hits]):
            return found, has_more
        # Some state has a Log or a Table. The caller gets views of these, which read the store on demand.
        for (_, name, saved), (_, _, state) in zip(hits, found, strict=True):
            heads = None if state is None else entry_of(saved.state, ROWS)
            if state is not None and heads:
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
        """Raise IndexNotReady unless the index is complete in this catalog, or the kind has no states at all."""
        if node().store is not None:
            current_writer().check_stores()
            if catalog is None and await self._has_never_run():
                return
        self._query.check(catalog)

    async def _has_never_run(self) -> bool:
        """Whether no state of the kind was ever saved, so that an empty answer is true."""
        store = current_writer().indexes.store_for(self._index.place)
        if (await store.scan_states(self._kind, "", 1)).items:
            return False
        # If only other nodes host the kind, this node may have the wrong store, which they tell it a moment later.
        return self._kind in hosted_classes() or not (await ask_hosts(self._kind)).declared

    async def _ask_host(self, function: Callable[..., Any], wanted: IndexRange) -> Any:
        return await ask_any_host(self._kind, self._index.name, function, tuple(wanted))


def _known_secrets() -> dict[str, bytes]:
    return current_scheduler().node_local.setdefault(CURSOR_SECRETS, {})


async def _own_secret(store: IndexStore, kind: str) -> bytes:
    secrets = _known_secrets()
    if kind not in secrets:
        secrets[kind] = secret_of(await store.identity())
    return secrets[kind]


async def _with_attributes(fields: Any, hits: list[Hit]) -> list[Found]:
    """Return the hits with the attributes that their servers would have after loading their states."""
    stored = [(name, saved) for _, name, saved in hits if saved.state is not None]
    states = iter(await read_attributes(fields, current_writer(), stored))
    return [(key, name, None if saved.state is None else next(states)) for key, name, saved in hits]


@remote(name="zmqcluster.indexes:read")
async def read_for_client(query: tuple[Any, ...]) -> tuple[str | None, list[tuple[Any, ...]], bool] | str | None:
    """Read a page for a node without a store. Return None if this node is no host, and a text if the store fails."""
    wanted = IndexRange(*query)
    classes = hosted_classes().get(wanted.kind)
    if not classes:
        return None
    try:
        store = current_writer().indexes.store_for(wanted.index_name)
        catalog, (hits, has_more) = await store.read_index(wanted)
        catalog = with_secret(catalog, await _own_secret(store, wanted.kind))
    except OSError as problem:
        return str(problem)
    found = await _with_attributes(classes[-1], hits)
    return catalog, [(key, name, None if each is None else encode_state(each)) for key, name, each in found], has_more


@remote(name="zmqcluster.indexes:count")
async def count_for_client(query: tuple[Any, ...]) -> tuple[str | None, int] | str | None:
    """Count the hits for a node without a store. It answers as ``read_for_client`` does."""
    wanted = IndexRange(*query)
    if wanted.kind not in hosted_classes():
        return None
    try:
        return await current_writer().indexes.store_for(wanted.index_name).count_index(wanted)
    except OSError as problem:
        return str(problem)


# --- computed keys


class ComputedIndex(Index):
    """An index whose key is computed from attributes. Its ``parts`` are names with their types.

    It is for a class of this package whose format is released. An ordinary index needs an attribute for each part of
    its key. An earlier release would write such attributes back unchanged, so they would be wrong after a rollback. A
    computed key is right for each state that any release has saved.

    Args:
        compute: gets the attributes ``sources``, and returns the value of each part, or None for no entry.
        sources: attributes that the class replaces, and never changes in place.
        version: raise it when ``compute`` changes, so that the index is built again.
    """

    def __init__(
        self,
        compute: Callable[..., tuple[Any, ...] | None],
        sources: tuple[str, ...],
        parts: Mapping[str, type[Any]],
        version: int = 1,
    ) -> None:
        super().__init__(*parts)
        self.compute = compute
        self.sources = sources
        self.types = {name: [TYPE_NAMES[cls]] for name, cls in parts.items()}
        self.version = version

    @property
    def definition(self) -> IndexDefinition:
        assert self._definition is not None
        return self._definition

    def _define(self, fields: Any, hints: Hints, name: str) -> IndexDefinition:
        return ComputedDefinition(fields, name, self)


class ComputedDefinition(IndexDefinition):
    def __init__(self, fields: Any, name: str, index: ComputedIndex) -> None:
        self.fields = fields
        self.name = name
        self.place = f"{fields.cls.__qualname__}.{name}"
        self.names = ()
        self.sources = index.sources
        self.stored = {
            "attributes": [[part, types] for part, types in index.types.items()],
            "columns": [],
            "fingerprint": f"computed-{index.version}",
        }
        self._compute = index.compute
        self._types = list(index.types.values())

    def key_of(self, attributes: Mapping[str, Any]) -> bytes:
        """Return the key of the entry of a state; it is empty if the state has none."""
        values = self._compute(*map(attributes.get, self.sources))
        return b"" if values is None else b"".join(map(encode_value, values, self._types, strict=False))

    def entries_of(self, attributes: Mapping[str, Any]) -> dict[bytes, bytes]:
        key = self.key_of(attributes)
        return {key: NO_COLUMNS} if key else {}


# --- cursors


def secret_of(store_identity: str) -> bytes:
    return _prf(store_identity.encode(), b"zmqcluster/cursors/1")


def with_secret(catalog: str | None, secret: bytes) -> str | None:
    """Return the text of a catalog as a host sends it. One that lists nothing, or is damaged, answers no query."""
    if catalog is None or not Catalog.of(catalog).indexes:
        return None
    return json.dumps(json.loads(catalog) | {SECRET_FIELD: secret.hex()})


def secret_in(catalog: str | None) -> bytes | None:
    """Return what ``with_secret`` has added; None if the host runs release 0.10."""
    return bytes.fromhex(json.loads(catalog or "{}").get(SECRET_FIELD, "")) or None


class Cursors:
    """The cursors of one query. They fit any bounds, which may differ on the next page: one may be the time.

    Args:
        index: the kind, the name and the attributes of the index.
        prefix: the encoded values of the query.
    """

    def __init__(self, index: tuple[str, str, object], prefix: bytes) -> None:
        self._name = index[1]
        self._prefix = prefix
        self._query = ascii(index).encode() + prefix

    def after(self, position: Position, secret: bytes | None) -> str:
        """Return the cursor of a position. Without a secret it is plain."""
        key, name = position
        rest = key[len(self._prefix) :]
        body = len(rest).to_bytes(2) + rest + name.encode("utf-8", "surrogatepass")
        if secret is not None:
            body = _encrypt(secret, self._query, body)
        checksum = self._checksum(body, PLAIN if secret is None else ENCRYPTED)
        return urlsafe_b64encode(checksum + body).rstrip(b"=").decode()

    def is_plain(self, cursor: object) -> bool:
        """Raises UsageError if it is no cursor of this query."""
        return self._parse(cursor)[0] == PLAIN

    def position_of(self, cursor: object, secret: bytes | None) -> Position:
        """Return what ``after`` was given. Raises UsageError."""
        form, body = self._parse(cursor)
        try:
            if form == ENCRYPTED:
                body = _decrypt(secret, self._query, body)
            end = 2 + int.from_bytes(body[:2])
            return self._prefix + body[2:end], body[end:].decode("utf-8", "surrogatepass")
        except ValueError:
            raise self.error_for(cursor) from None

    def error_for(self, cursor: object) -> UsageError:
        return UsageError(f"after ({outline(cursor)}) is no cursor of the index {self._name} with these values")

    def _parse(self, cursor: object) -> tuple[int, bytes]:
        try:
            decoded = urlsafe_b64decode(cursor + "==") if isinstance(cursor, str) else b""
        except ValueError:
            decoded = b""
        for form in (ENCRYPTED, PLAIN):
            if decoded[:4] == self._checksum(decoded[4:], form):
                return form, decoded[4:]
        raise self.error_for(cursor)

    def _checksum(self, body: bytes, form: int) -> bytes:
        return crc32(self._query + body, form).to_bytes(4)


# --- SIV


def _encrypt(secret: bytes, header: bytes, plain: bytes) -> bytes:
    padded = plain + b"\x80" + bytes(-(len(plain) + 1) % BLOCK_BYTES)  # Source: ISO/IEC 7816-4
    iv = _iv(secret, header, padded)
    return iv + _counter_mode(secret, iv, padded)


def _decrypt(secret: bytes | None, header: bytes, encrypted: bytes) -> bytes:
    """Raises ValueError unless ``_encrypt`` has returned these bytes for this secret and header."""
    if secret is not None:
        iv = encrypted[:IV_BYTES]
        padded = _counter_mode(secret, iv, encrypted[IV_BYTES:])
        if hmac.compare_digest(iv, _iv(secret, header, padded)):
            return padded.rpartition(b"\x80")[0]
    raise ValueError


def _iv(secret: bytes, header: bytes, padded: bytes) -> bytes:
    return _prf(_prf(secret, b"authentication"), len(header).to_bytes(8) + header + padded)[:IV_BYTES]


def _counter_mode(secret: bytes, iv: bytes, content: bytes) -> bytes:
    key = _prf(secret, b"encryption")
    stream = b"".join(_prf(key, iv + number.to_bytes(4)) for number in range(len(content) // BLOCK_BYTES + 1))
    return bytes(one ^ other for one, other in zip(content, stream, strict=False))


def _prf(key: bytes, content: bytes) -> bytes:
    return hmac.digest(key, content, "sha256")
