"""PrintedValues: which value of an index a text stands for, if its types alone do not tell.

A member of an enum is printed by its name, and indexed by its value. The catalog has neither, and the command lacks the
class. So the states tell: each entry has the value in its key, and the name in its state. An enum has few values, and
one entry of each is read.
"""

import json
from collections.abc import Collection, Iterable
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from itertools import islice, product
from typing import Any, NamedTuple
from uuid import UUID

from zmqcluster.durable.indexes.definition import MACHINE_STATE
from zmqcluster.durable.indexes.keys import EncodedValue, encode_value, first_value
from zmqcluster.durable.rows.stored_format import AFTER_ALL_KEYS
from zmqcluster.durable.state.state_format import noted_entries
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.stores.index_store import Hit, IndexRange, IndexStore
from zmqcluster.tools.commands.command import json_or_text, print_remark
from zmqcluster.tools.monitoring.readable_state import has_member, readable_value, shown
from zmqcluster.values.plain import CLASS
from zmqcluster.values.text_forms import FORMS, from_text

FIRST_AFTER_NONE = b"\x02"
NO_VALUE = EncodedValue(b"\xfe")  # no value has this tag
PAGE_HITS = 250

# The types of indexes/keys.py but the tuple, in the order in which a text is tried as them.
TYPES: dict[str, type[Any]] = {
    "bool": bool, "number": Decimal, "date": date, "datetime": datetime, "uuid": UUID, "bytes": bytes, "str": str,
}
READINGS_MAX = 64  # of a tuple, whose elements may each have several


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
