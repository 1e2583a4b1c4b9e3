"""``find``: print the saved states that an index finds, as ``Index.find`` does. It needs no class of the program.

$ python -m zmqcluster find orders by_status open --store shop.db
{"kind": "orders", "name": "1001", "version": 1, "state": {"customer": "ada", "status": "open"}}

Each page is read together with the catalog, so the output is complete, or the command fails.
"""

import argparse
import json
from collections.abc import AsyncGenerator, Collection, Iterable
from contextlib import aclosing, suppress
from datetime import date, datetime
from decimal import Decimal
from itertools import islice, product
from typing import Any, NamedTuple
from uuid import UUID

from zmqcluster.durable.indexes.catalog import Catalog, Definition, read_catalog
from zmqcluster.durable.indexes.definition import MACHINE_STATE, EncodedValue, encode_value, first_value
from zmqcluster.durable.indexes.index import Query, secret_of
from zmqcluster.durable.rows.stored_format import AFTER_ALL_KEYS
from zmqcluster.durable.state.state_format import JOBS, noted_entries
from zmqcluster.errors import ConfigError, DecodeError, UsageError
from zmqcluster.stores.index_store import Hit, IndexRange, IndexStore
from zmqcluster.stores.store import Store
from zmqcluster.tools.commands.chosen_store import add_store, check_kind, run_with_store
from zmqcluster.tools.commands.command import (
    DONE,
    Command,
    Options,
    json_or_text,
    non_negative_int,
    print_remark,
    to_json,
    utf_8_text,
)
from zmqcluster.tools.commands.selection import options_after
from zmqcluster.tools.commands.workers.indexes import listed_in, require_indexes
from zmqcluster.tools.commands.workers.states import state_line
from zmqcluster.tools.monitoring.readable_state import has_member, readable_value, shown
from zmqcluster.values.plain import CLASS
from zmqcluster.values.text_forms import FORMS, from_text

PAGE_HITS = 250

FIRST_AFTER_NONE = b"\x02"
NO_VALUE = EncodedValue(b"\xfe")  # no value has this tag

# The types of indexes/definition.py but the tuple, in the order in which a text is tried as them.
TYPES: dict[str, type[Any]] = {
    "bool": bool, "number": Decimal, "date": date, "datetime": datetime, "uuid": UUID, "bytes": bytes, "str": str,
}
READINGS_MAX = 64  # of a tuple, whose elements may each have several


# --- the command


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("kind", type=utf_8_text, help='durable="KIND" of the class')
    options.add_argument("index", type=utf_8_text, help="name of the Index in the class")
    options.add_argument("values", nargs="*", default=[], type=utf_8_text, help="values of its first attributes")
    options.add_argument("--start", metavar="VALUE", type=utf_8_text, help="the next attribute is at least this")
    options.add_argument("--stop", metavar="VALUE", type=utf_8_text, help="the next attribute is less than this")
    options.add_argument("--reverse", action="store_true", help="begin with the highest")
    about = "print at most so many states, and the cursor of the next page to stderr"
    options.add_argument("--limit", type=non_negative_int, help=about)
    options.add_argument("--after", metavar="CURSOR", help="continue where --limit has stopped")
    options.add_argument("--count", action="store_true", help="print only the number of states")
    add_store(options)


def _perform(options: Options) -> int:
    check_kind(options.kind)
    if options.count and (options.limit is not None or options.after):
        raise ConfigError("--count counts all states that match: leave out --limit and --after")
    try:
        return run_with_store(_find, options, only_reads=True)
    except UsageError as error:  # here it is a wrong argument
        raise ConfigError(str(error)) from None


async def _find(any_store: Store, options: Options) -> int:
    if options.index == JOBS:
        raise ConfigError(f"{JOBS} is internal to zmqcluster: use the command jobs")
    store = await require_indexes(any_store)
    catalog = Catalog.of(await read_catalog(store, options.kind))
    query = await _query_of(store, options, listed_in(catalog, options.kind, options.index).definition)
    for others, problem in query.misfits.items():
        async with aclosing(_hits(store, query, others)) as hits:
            if await anext(hits, None) is not None:
                raise ConfigError(problem)
    if options.count:
        text, count = await store.count_index(query.range)
        query.check(text)
        print(count)
    else:
        await _print_hits(store, query, options)
    return DONE


async def _query_of(store: IndexStore, options: Options, definition: Definition) -> Query:
    values: list[object] = []

    async def next_value(text: str | None, *, is_bound: bool) -> object:
        if text is None or len(values) >= len(definition["attributes"]):  # the query refuses a value too many
            return text
        matches = Query(options.kind, options.index, definition, values, None, None).range
        attribute, types = definition["attributes"][len(values)]
        return await PrintedValues(store, matches, attribute, types).value_of(text, is_bound=is_bound)

    for text in options.values:
        values.append(await next_value(text, is_bound=False))
    await _check_no_lost_value(store, options, definition, values)
    start = await next_value(options.start, is_bound=True)
    stop = await next_value(options.stop, is_bound=True)
    return Query(options.kind, options.index, definition, values, start, stop)


async def _check_no_lost_value(
    store: IndexStore, options: Options, definition: Definition, values: list[object]
) -> None:
    """Raise ConfigError if a word that was read as an option is a saved value of the next attribute."""
    for word in options_after(options.index, options):
        try:
            query = Query(options.kind, options.index, definition, [*values, word], None, None)
        except UsageError:  # there is no further attribute, or it takes no such text
            continue
        _, (hits, _) = await store.read_index(query.range._replace(count_max=1))
        if hits:
            raise ConfigError(
                f"{word} is an option, and a value in the index. Write the options before {options.kind}, "
                f"and that value as '{to_json(word)}'"
            )


async def _print_hits(store: IndexStore, query: Query, options: Options) -> None:
    secret = secret_of(await store.identity())
    position, printed_count = query.cursors.position_of(options.after, secret) if options.after else None, 0
    count_max = PAGE_HITS if options.limit is None else min(PAGE_HITS, options.limit + 1)
    wanted = query.range._replace(count_max=count_max, is_reversed=options.reverse, after=position)
    async with aclosing(_hits(store, query, wanted)) as hits:
        async for key, name, saved in hits:
            if printed_count == options.limit:
                advice = "" if position is None else f": continue with --after={query.cursors.after(position, secret)}"
                print_remark(f"zmqcluster: more states match{advice}")
                return
            line = state_line(options.kind, name, saved)
            if line.pop("encoded", None) is not None:  # that form has secrets; an import refuses a line without it
                line["omitted"] = "exact form"
            print(to_json(line))
            position, printed_count = (key, name), printed_count + 1
    if not printed_count:
        print_remark("zmqcluster: no saved state matches")


async def _hits(store: IndexStore, query: Query, wanted: IndexRange) -> AsyncGenerator[Hit]:
    """Raises IndexNotReady, also after some hits."""
    while True:
        catalog, (hits, may_have_more) = await store.read_index(wanted)
        query.check(catalog)
        for hit in hits:
            if hit.saved.state is not None:  # else it was deleted with SQL
                yield hit
        if not may_have_more:
            return
        wanted = wanted._replace(after=(hits[-1].key, hits[-1].name))


FIND = Command("find saved states by an index", _configure, _perform)


# --- which value of an index a text stands for
#
# A member of an enum is printed by its name, and indexed by its value. The catalog has neither, and the command lacks
# the class. So the states tell: each entry has the value in its key, and the name in its state. An enum has few values,
# and one entry of each is read.


class ValueSample(NamedTuple):
    """What the states with one value show of it. ``is_known`` is false if they were saved without the attribute."""

    value: EncodedValue
    is_known: bool = False
    printed: Any = None
    has_member: bool = False


class PrintedValues:
    """Reads the values of one attribute, among the entries in ``matches``, which have the same values before it."""

    def __init__(self, store: IndexStore, matches: IndexRange, attribute: str, types: Collection[str]) -> None:
        self._store, self._matches = store, matches
        self._attribute, self._types = attribute, types

    async def value_of(self, text: str, *, is_bound: bool) -> object:
        """Return the value for a Query. Raises ConfigError."""
        readings, printed = readings_of(text, self._types), json_or_text(text)
        if readings == [None]:
            return None
        for index, reading in enumerate(readings):
            if (sample := await self._sample_of(reading)) is not None:
                is_printed_so = sample.is_known and sample.printed == printed
                if is_printed_so or (index == 0 and not sample.has_member):
                    return reading
        members = await self._members() if isinstance(printed, str | list | dict) else []
        if (named := next((each for each in members if each.printed == printed), None)) is not None:
            return named.value
        if members and not readings and not is_bound:
            return NO_VALUE
        value = parse_value(text, self._attribute, self._types)
        if members and is_bound and await self._sample_of(value) is None:
            print_remark(f"zmqcluster: no state has a member named {text:.80}, so the bound is taken as a value")
        return value

    async def _sample_of(self, value: object) -> ValueSample | None:
        try:
            start = self._matches.start + encode_value(value, self._types)
        except ValueError:  # the query reports it
            return None
        return await self._first(start, start + AFTER_ALL_KEYS)

    async def _members(self) -> list[ValueSample]:
        """Return a sample of each value; none if the attribute is not an enum."""
        prefix = self._matches.start
        samples: list[ValueSample] = []
        start = prefix + FIRST_AFTER_NONE
        while (sample := await self._first(start, self._matches.end)) is not None:
            if sample.is_known and not sample.has_member:
                return []
            samples.append(sample)
            start = prefix + sample.value + AFTER_ALL_KEYS
        known = [each if each.is_known else await self._first_known(each) for each in samples]
        return [each for each in known if each.has_member]

    async def _first(self, start: bytes, end: bytes) -> ValueSample | None:
        wanted = self._matches._replace(start=start, end=end, count_max=1)
        _, (hits, _) = await self._store.read_index(wanted)
        return self._sample(hits[0]) if hits else None

    async def _first_known(self, default: ValueSample) -> ValueSample:
        """States that are older than the attribute have its default in the index, and do not show its name."""
        start = self._matches.start + default.value
        wanted = self._matches._replace(start=start, end=start + AFTER_ALL_KEYS, count_max=PAGE_HITS)
        while True:
            _, (hits, may_have_more) = await self._store.read_index(wanted)
            known = next((sample for sample in map(self._sample, hits) if sample.is_known), None)
            if known is not None or not may_have_more:
                return known or default
            wanted = wanted._replace(after=(hits[-1].key, hits[-1].name))

    def _sample(self, hit: Hit) -> ValueSample:
        value = first_value(hit.key.removeprefix(self._matches.start))
        with suppress(DecodeError):  # the line of such a state says so
            entries = {} if hit.saved.state is None else noted_entries(hit.saved.state)
            content = entries.get(self._attribute, entries.get(MACHINE_STATE) if self._attribute == "state" else None)
            if content is not None:
                return ValueSample(value, True, shown(readable_value(content)), has_member(content))
        return ValueSample(value)


def parse_value(text: str, attribute: str, types: Collection[str]) -> object:
    """Return the value that ``text`` most likely stands for; ``null`` is None. Raises ConfigError.

    An index's catalog has the types of each attribute, so ``007`` may be a text.
    """
    if readings := readings_of(text, types):
        return readings[0]
    forms = " or ".join(FORMS[cls].example for name, cls in TYPES.items() if name in types)
    wanted = f"a JSON list, each of whose elements is {forms}" if "tuple" in types else forms
    raise ConfigError(f"{text!r:.80} does not fit {attribute!r}, which takes {wanted}")


def readings_of(text: str, types: Collection[str]) -> list[object]:
    """Return the values that ``text`` may stand for: ``"12.50"`` is printed for a text and for a Decimal."""
    try:
        value = json.loads(text, parse_float=Decimal)
    except (ValueError, RecursionError):
        value = text
    if text == "null":
        return [None]
    if "tuple" in types:
        with suppress(RecursionError):
            return _elements(value, types) if isinstance(value, list | dict) else []
        return []
    if isinstance(value, str) and value != text:  # it is in quotes
        return _scalars(value, types, ["str", *TYPES])
    return _scalars(text, types, TYPES)


def _scalars(text: str, types: Collection[str], order: Iterable[str]) -> list[object]:
    found = []
    for name in dict.fromkeys(order):
        if name in types:
            with suppress(ValueError):
                found.append(from_text(TYPES[name], text))
    return [each for each in found if not isinstance(each, Decimal) or each.is_finite()]  # "nan" is a word


def _elements(value: object, types: Collection[str]) -> list[object]:
    if isinstance(value, dict):
        if CLASS not in value:
            return []
        value = [part for name, part in value.items() if name != CLASS]  # a NamedTuple
    if isinstance(value, list):
        return list(islice(product(*(_elements(each, types) for each in value)), READINGS_MAX))
    order = ("date", "datetime", "uuid", "bytes", "str", "number")
    return _scalars(value, types, order) if isinstance(value, str) else [value]
