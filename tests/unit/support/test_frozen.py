"""A class with ``@frozen`` or ``@mutable`` behaves like a dataclass with slots. Each test gets a new class."""

from __future__ import annotations

import copy
import inspect
import pickle
import subprocess
import sys
from dataclasses import FrozenInstanceError, dataclass, field, replace
from typing import Any, get_type_hints

import pytest

from zmqcluster.exits import Shutdown
from zmqcluster.support.frozen import frozen, mutable


@pytest.fixture(params=[frozen, dataclass(frozen=True, slots=True)], ids=["frozen", "dataclass"])
def key(request: pytest.FixtureRequest) -> Any:
    class Key:
        name: str
        secret: bytes = field(default=b"", repr=False)
        uses: list[int] = field(default_factory=list, compare=False)

        def __post_init__(self) -> None:
            if not self.name:
                raise ValueError("no name")

    return request.param(Key)


def test_constructor_has_defaults_and_checks(key: Any) -> None:
    assert str(inspect.signature(key)) == "(name: 'str', secret: 'bytes' = b'', uses: 'list[int]' = <factory>) -> None"
    assert key("a").uses is not key("a").uses
    with pytest.raises(ValueError, match="no name"):
        key("")
    with pytest.raises(TypeError, match=r"Key.__init__\(\) missing"):
        key()


def test_options_of_fields_apply(key: Any) -> None:
    assert key("a") != key("b")
    assert len({key("a"), key("a", uses=[1]), key("a", b"x")}) == 2
    assert repr(key("a", b"x")).endswith("Key(name='a', uses=[])")


def test_value_can_be_copied_but_not_changed(key: Any) -> None:
    value = key("a")
    with pytest.raises(FrozenInstanceError):
        value.name = "b"
    with pytest.raises(FrozenInstanceError):
        del value.name
    assert copy.deepcopy(value) == value
    assert replace(value, name="b") == key("b")
    assert not hasattr(value, "__dict__")


def test_subclasses_inherit_the_methods_and_the_fields(key: Any) -> None:
    plain = type("Plain", (key,), {})
    assert plain("a") == plain("a") != key("a")
    members = {"__annotations__": {"size": int}, "size": 0}
    longer: Any = dataclass(frozen=True)(type("Longer", (key,), members))
    assert longer("a", size=2).size == 2


@pytest.mark.parametrize("decorate", [mutable, dataclass(slots=True)], ids=["mutable", "dataclass"])
def test_mutable_value_can_be_changed_but_not_hashed(decorate: Any) -> None:
    @decorate
    class Tally:
        name: str
        seen: list[int] = field(default_factory=list)

    tally = Tally(name="a")
    tally.name = "b"
    assert tally == Tally("b", []) != Tally("b", [1])
    assert repr(tally).endswith("Tally(name='b', seen=[])")
    assert copy.deepcopy(tally) == tally
    assert not hasattr(tally, "__dict__")
    with pytest.raises(TypeError, match="unhashable"):
        hash(tally)


def test_classes_of_one_form_keep_their_own_fields_and_defaults() -> None:
    @frozen
    class Size:
        width: int
        height: int = 1

    @frozen
    class Turned:
        height: int
        width: int = 2

    assert (Size(5).width, Size(5).height) == (5, 1)
    assert (Turned(5).width, Turned(height=5).height) == (2, 5)


def test_field_without_a_default_cannot_follow_one_that_has_one() -> None:
    odd: Any = frozen(type("Odd", (), {"__annotations__": {"size": int, "name": str}, "size": 0}))
    with pytest.raises(TypeError, match="name has no default"):
        odd(1, "a")


def test_own_method_is_kept() -> None:
    @frozen
    class Secret:
        text: str

        def __repr__(self) -> str:
            return "***"

    assert repr(Secret("a")) == "***"


def test_value_can_be_pickled() -> None:
    assert pickle.loads(pickle.dumps(Shutdown("why"))) == Shutdown("why")


AT_EXIT = """
import os
from zmqcluster.exits import Shutdown

class Last:
    def __del__(self, write=os.write, reason=Shutdown):
        write(1, repr(reason(1)).encode())

last = Last()
"""


def test_first_use_while_python_exits() -> None:
    ended = subprocess.run([sys.executable, "-c", AT_EXIT], capture_output=True, text=True, check=True)
    assert ended.stdout == "Shutdown(detail=1)", ended.stderr


@pytest.mark.parametrize("options", [{"init": False}, {"kw_only": True}])
def test_unsupported_field_is_refused_at_once(options: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match="needs @dataclass"):
        frozen(type("Odd", (), {"__annotations__": {"size": int}, "size": field(**options)}))


def test_annotations_of_the_constructor_are_resolved_in_its_module() -> None:
    assert get_type_hints(Shutdown.__init__)["detail"] is Any


def test_plain_subclass_can_change_only_its_own_attributes() -> None:
    reason = type("Noted", (Shutdown,), {})("why")
    reason.note = 1
    assert reason.note == 1
    del reason.note
    with pytest.raises(FrozenInstanceError):
        reason.detail = "other"
