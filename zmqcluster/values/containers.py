"""Converters of sequences, sets, mappings and TypedDicts."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Mapping, MutableMapping
from contextlib import suppress
from operator import is_
from typing import Any

from zmqcluster.native.annotations import local_names
from zmqcluster.native.codec import ItemsCheck, KeysCheck, PairsCheck, PositionsCheck, TypeCheck
from zmqcluster.native.shapes.library_shape import FACTORIES, library_shape
from zmqcluster.values.converter import AnnotationReader, Converter, Misfit, Plan
from zmqcluster.values.hint import Hint, field_hints
from zmqcluster.values.plain import CLASS, SentObject, opened, opened_collection, plain
from zmqcluster.values.singles import single
from zmqcluster.values.text_forms import from_repr, parse_json

SEQUENCES = (list, tuple, set, frozenset, deque)
KEY = " has a key that"


def by_name(value: Mapping[Any, Any]) -> dict[str, Any]:
    """Return the parts of a dict whose keys are the names of fields."""
    found = {}
    for key, part in value.items():
        name = single(key)
        if not isinstance(name, str):
            raise Misfit(f"{KEY} must be str, not {type(name).__name__}")
        found[name] = part
    return found


def _opened(converter: Converter, value: Any) -> Any:
    """As ``opened_collection``, also for a deque or another class of ``collections`` as a command prints it."""
    cls = OrderedDict if converter.cls is frozendict else converter.cls
    shape = library_shape(cls) if converter.names_class(value) else None
    if shape is not None and value.keys() == {CLASS, *shape.names}:
        return converter.made(shape.assemble, value, {}, False)
    return opened_collection(value)


class SequenceConverter(Converter):
    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        self._is_fixed = self.cls is tuple and bool(arguments) and arguments[-1].annotation is not ...
        self._items = [reader.converter(each) for each in arguments or [Hint(Any)]]

    def convert(self, value: Any) -> Any:
        outer = _opened(self, value)
        if not isinstance(outer, SEQUENCES):
            outer = self._other_iterable(value)
        has_class = isinstance(outer, self.cls)
        if has_class and not self._is_fixed and self._items[0].exact.issuperset(map(type, outer)):
            return outer
        if self._is_fixed and len(outer) != len(self._items):
            if self.rules.is_printed:
                raise self.wrong(outer, f"a JSON list of {len(self._items)}")
            raise Misfit(f" must have {len(self._items)} items, not {len(outer)}")
        items = self._parts(outer, None)
        if has_class and all(map(is_, items, outer, strict=False)):
            return outer
        return self.made(self._collected, items, outer)

    def new_check(self) -> tuple[TypeCheck, Iterable[Converter]]:
        classes = [each for each in SEQUENCES if issubclass(each, self.cls)]
        return (PositionsCheck if self._is_fixed else ItemsCheck)(classes=classes), self._items

    def _other_iterable(self, value: Any) -> Any:
        """Return a value such as a NamedTuple, or a str for a ``Sequence[str]``."""
        found = single(value)
        is_printed = self.rules.is_printed
        is_of_texts = isinstance(found, str) or (is_printed and isinstance(found, dict))
        is_mistyped_list = is_printed and isinstance(found, str) and found.startswith("[")
        is_unknown_object = type(opened(value)) is SentObject and type(found) is dict
        is_meant = not (is_mistyped_list or is_unknown_object) and (not is_of_texts or str in self._items[0].exact)
        if is_meant and isinstance(found, self.cls):
            return found
        if is_printed and isinstance(found, str) and not issubclass(list, self.cls):
            with suppress(ValueError):
                if isinstance(written := from_repr(found), SEQUENCES):
                    return written
        raise self.wrong(found, "a JSON list")

    def _parts(self, outer: Any, plan: Plan | None) -> list[Any]:
        converters = self._items if self._is_fixed else self._items[:1] * len(outer)
        return [converters[index].part(each, "[{}]", index, plan) for index, each in enumerate(outer)]

    def _collected(self, items: list[Any], outer: Any) -> Any:
        made = next(each for each in (type(outer), *SEQUENCES) if each in SEQUENCES and issubclass(each, self.cls))
        if made is deque:
            return deque(items, getattr(outer, "maxlen", None))
        return made(items)

    def has_parts(self, outer: Any) -> bool:
        return type(outer) in SEQUENCES and (not self._is_fixed or len(outer) == len(self._items))

    def prepare_parts(self, outer: Any, plan: Plan) -> Any:
        items = self._parts(outer, plan)
        with suppress(TypeError):  # the items of a set are still dicts
            if plan.converts or type(outer) is self.cls:
                return self._collected(items, outer)
            return type(outer)(items)
        return items


class MappingConverter(Converter):
    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        is_count = self.cls is Counter and self.rules.is_printed
        key, item, *_ = *arguments, Hint(int if is_count and arguments else Any), Hint(Any)
        self._key = reader.converter(key)
        self._item = reader.converter(item)

    def convert(self, value: Any) -> Any:
        value = _opened(self, value)
        if type(value) is SentObject:
            value = value.fields()
        if not isinstance(value, dict | frozendict):
            raise self.wrong(value, "a JSON object", "dict")
        has_class = isinstance(value, self.cls)
        has_exact_keys = self._key.exact.issuperset(map(type, value))
        if has_class and has_exact_keys and self._item.exact.issuperset(map(type, value.values())):
            return value
        keys = [self._converted_key(key) for key in value]
        items = self._items(keys, value.values())
        has_same_keys = has_class and all(map(is_, keys, value, strict=False))
        if has_same_keys and all(map(is_, items, value.values(), strict=False)):
            return value
        return self._filled(self._empty(value) if has_class else self._new(), keys, items)

    def new_check(self) -> tuple[TypeCheck, Iterable[Converter]]:
        return PairsCheck(classes=[dict] if issubclass(dict, self.cls) else []), (self._key, self._item)

    def _items(self, keys: list[Any], items: Iterable[Any], plan: Plan | None = None) -> list[Any]:
        """An error names a key only to the operator who has typed it. The errors of programs reach logs."""
        step, names = ("[{!r:.80}]", keys) if self.rules.is_printed else ("[<key at index {}>]", range(len(keys)))
        return [self._item.part(item, step, name, plan) for name, item in zip(names, items, strict=True)]

    def _converted_key(self, key: Any) -> Any:
        """In JSON every key is a text, such as "7" or "null"."""
        try:
            return self._key.part(key, KEY, None)
        except Misfit:
            if type(text := opened(key)) is str:
                with suppress(Misfit):
                    return self._key.convert(parse_json(text))
            raise

    def _empty(self, value: Any) -> Any:
        if type(value) is frozendict:
            return frozendict()
        found = value.copy()  # a defaultdict keeps its factory
        found.clear()
        return found

    def _new(self) -> Any:
        if self.cls is defaultdict and self._item.cls in FACTORIES.values():
            return defaultdict(self._item.cls)
        return {} if self.cls is MutableMapping else self.cls()

    def _filled(self, found: Any, keys: list[Any], items: list[Any]) -> Any:
        pairs = self.made(dict, zip(keys, items, strict=True))
        if len(pairs) < len(keys):
            raise Misfit(" takes each key once, but two are equal after their conversion")
        if type(found) is frozendict:
            return frozendict(pairs)
        found.update(pairs)
        return found

    def has_parts(self, outer: Any) -> bool:
        return isinstance(outer, dict | frozendict)

    def prepare_parts(self, outer: Any, plan: Plan) -> Any:
        keys = [self._prepared_key(key, plan) for key in outer]
        items = self._items(keys, outer.values(), plan)
        is_rebuilt = plan.converts and not isinstance(outer, self.cls)
        return self._filled(self._new() if is_rebuilt else self._empty(outer), keys, items)

    def _prepared_key(self, key: Any, plan: Plan) -> Any:
        found = self._key.part(key, KEY, None, plan)
        if plan.converts and type(found) is str and str not in self._key.exact:
            return self._key.part(parse_json(found), KEY, None, plan)
        return found


class TypedDictConverter(Converter):
    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        hints = field_hints(self.cls, arguments, local_names(self.cls))
        self._fields = {name: reader.converter(hint) for name, hint in hints.items()}
        self._other = reader.converter(Hint(Any))
        # Python overlooks NotRequired in an annotation that is text.
        required = self.cls.__required_keys__
        self._required = {name for name in required if "NotRequired[" not in str(hints[name].annotation)}

    def convert(self, value: Any) -> Any:
        value = opened_collection(value)
        if type(value) is SentObject:
            value = value.fields()
        elif type(value) is frozendict:
            value = dict(value)
        if not isinstance(value, dict):
            raise self.wrong(value, "a JSON object")
        if missing := self._required - set(map(plain, value)):
            raise Misfit(f".{min(missing)} is missing")
        found = self.prepare_parts(value, None)
        if all(map(is_, found, value, strict=False)) and all(map(is_, found.values(), value.values(), strict=False)):
            return value
        return found

    def new_check(self) -> tuple[TypeCheck, Iterable[Converter]]:
        return KeysCheck(self._fields, self._required), self._fields.values()

    def has_parts(self, outer: Any) -> bool:
        return isinstance(outer, dict | frozendict) and self._required <= set(map(plain, outer))

    def prepare_parts(self, outer: Any, plan: Plan | None) -> Any:
        given = by_name(outer)
        return {name: self._fields.get(name, self._other).part(part, ".{}", name, plan) for name, part in given.items()}
