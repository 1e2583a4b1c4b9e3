"""``find``: print the saved states that an index finds, as ``Index.find`` does. It needs no class of the program.

$ python -m zmqcluster find orders by_status open --store shop.db
{"kind": "orders", "name": "1001", "version": 1, "state": {"customer": "ada", "status": "open"}}

Each page is read together with the catalog, so the output is complete, or the command fails.
"""

import argparse
from collections.abc import AsyncGenerator
from contextlib import aclosing

from zmqcluster.durable.indexes.catalog import Catalog, Definition, read_catalog
from zmqcluster.durable.indexes.cursors import secret_of
from zmqcluster.durable.indexes.index import Query
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.stores.index_store import Hit, IndexRange, IndexStore
from zmqcluster.stores.store import Store
from zmqcluster.tools.commands.chosen_store import add_store, check_kind, run_with_store
from zmqcluster.tools.commands.command import (
    DONE,
    Command,
    Options,
    non_negative_int,
    print_remark,
    to_json,
    utf_8_text,
)
from zmqcluster.tools.commands.indexes import listed_in, require_indexes
from zmqcluster.tools.commands.printed_values import PrintedValues
from zmqcluster.tools.commands.selection import options_after
from zmqcluster.tools.commands.state_export import state_line

PAGE_HITS = 250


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
            if line.pop("encoded", None) is not None:  # it has the secrets; an import refuses the line without it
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
