"""For generated classes, values and edits of a class: load(save(x)) == x, or an error names class and field."""

from dataclasses import dataclass, replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests import reference
from tests.support.native.values import VALUES, same
from tests.support.program_releases import Releases
from zmqcluster.durable.state.state_format import decode_state, encode_state
from zmqcluster.errors import DecodeError
from zmqcluster.native import codec as compiled

HEADS = {
    "message": "@zc.message\n@dataclass(frozen=True, kw_only=True)\nclass {}:",
    "dataclass": "@dataclass(kw_only=True)\nclass {}:",
    "slots": "@dataclass(slots=True, kw_only=True)\nclass {}:",
    "tuple": "class {}(NamedTuple):",
    "frozen model": "@zc.message\nclass {}(BaseModel, frozen=True):",
    "model": "class {}(BaseModel, alias_generator=str.upper, populate_by_name=True):",
}
# Each wraps the field ``a`` in a list, so a second run shows.
HOOKS = {
    "message": "def __post_init__(self): object.__setattr__(self, 'a', [self.a])",
    "dataclass": "def __post_init__(self): self.a = [self.a]",
    "slots": "def __post_init__(self): self.a = [self.a]",
    "tuple": "pass",
    "frozen model": "check = pydantic.field_validator('a')(lambda value: [value])",
    "model": "check = pydantic.field_validator('a')(lambda value: [value])",
}
SERVER = "class Keeper(zc.GenServer, durable='test edits'):\n    value: EditedWhole | EditedPart | None = None\n"
WAYS = {
    "store": (lambda value: encode_state({"value": value}), lambda saved: decode_state(saved)["value"]),
    "wire": (lambda value: compiled.encode_noted(value)[0], compiled.decode),
    "reference": (reference.encode_noted, reference.decode),
}


@dataclass(frozen=True)
class Class:
    name: str
    kind: str
    fields: tuple[str, ...]
    defaulted: frozenset[str]
    has_hook: bool

    def source(self) -> str:
        names = sorted(self.fields, key=self.defaulted.__contains__) if self.kind == "tuple" else self.fields
        lines = [f"{name}: Any" + (f" = 'default {name}'" if name in self.defaulted else "") for name in names]
        hook = [HOOKS[self.kind]] if self.has_hook and "a" in names else []
        return "\n    ".join([HEADS[self.kind].format(self.name), *lines, *hook, "pass\n"])


def classes(name: str) -> st.SearchStrategy[Class]:
    names = st.lists(st.sampled_from("abcdef"), unique=True, min_size=1).map(tuple)
    defaulted = st.frozensets(st.sampled_from("abcdef"))
    return st.builds(Class, st.just(name), st.sampled_from([*HEADS]), names, defaulted, st.booleans())


@st.composite
def edited(draw: st.DrawFn, cls: Class) -> Class:
    """Fields are lost, gained and reordered; the class may become another kind of class."""
    kept = [name for name in cls.fields if draw(st.integers(0, 4))]
    gained = draw(st.lists(st.sampled_from("xyz"), unique=True, max_size=2))
    defaulted = cls.defaulted | {name for name in gained if draw(st.integers(0, 9))}
    kind = draw(st.just(cls.kind) | st.sampled_from([*HEADS]))
    return replace(cls, kind=kind, fields=tuple(draw(st.permutations(kept + gained))), defaulted=defaulted)


def check(loaded: Any, saved: Any, before: Class, after: Class, program: Any) -> None:
    assert type(loaded) is getattr(program, after.name)
    for name in after.fields:
        expected = getattr(saved, name) if name in before.fields else f"default {name}"
        assert name == "inner" or same(getattr(loaded, name), expected)


PARTS = VALUES | st.datetimes(timezones=st.timezones()) | st.times(timezones=st.timezones())


@settings(max_examples=120)
@given(data=st.data(), outer=classes("EditedWhole"), inner=classes("EditedPart"), way=st.sampled_from([*WAYS]))
def test_what_was_saved_comes_back_after_an_edit_of_its_class(
    data: st.DataObject, outer: Class, inner: Class, way: str
) -> None:
    save, load = WAYS[way]
    release = Releases()
    new_outer, new_inner = data.draw(edited(outer)), data.draw(edited(inner))
    outer, new_outer = (replace(each, fields=(*each.fields, "inner")) for each in (outer, new_outer))
    try:
        program = release(inner.source() + outer.source() + SERVER)
        part = program.EditedPart(**{name: data.draw(PARTS) for name in inner.fields})
        value = program.EditedWhole(**{name: [part] if name == "inner" else data.draw(PARTS) for name in outer.fields})
        saved = save(value)
        assert save(load(saved)) == saved

        module, is_lazy = data.draw(st.sampled_from(["models", "moved"])), data.draw(st.booleans())
        program = release(new_inner.source() + new_outer.source() + SERVER, module, is_lazy=is_lazy)
        missing = [
            rf"{new.name}\.{name} is missing"
            for old, new in ((outer, new_outer), (inner, new_inner))
            for name in set(new.fields) - set(old.fields) - new.defaulted
        ]
        if missing:
            with pytest.raises(DecodeError, match="|".join(missing)):
                load(saved)
            return
        loaded = load(saved)
        check(loaded, value, outer, new_outer, program)
        check(loaded.inner[0], part, inner, new_inner, program)
    finally:
        release.forget()
