"""Which classes an annotation declares, and that no other class is built."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.program_releases import Releases
from tests.support.program_releases import release as release

ORDER = "@dataclass\nclass Purchase:\n    cents: int\n"


def server(annotation: str) -> str:
    return f"class Shop(zc.GenServer):\n    @zc.call\n    def take(self, order: {annotation}) -> None: ...\n"


@pytest.mark.parametrize("is_lazy", [False, True], ids=["evaluated", "text"])
@pytest.mark.parametrize(
    "annotation",
    [
        "Purchase",
        "Purchase | None",
        "typing.Optional['Purchase']",
        "dict[str, list[tuple[Purchase, ...]]]",
        "typing.Annotated[Purchase, 'any text']",
        "typing.Sequence['Purchase']",
        "Alias",
        "Bound",
        "Outer",
    ],
)
def test_annotation_declares_its_classes(release: Releases, codec: Any, annotation: str, is_lazy: bool) -> None:
    more = "Alias = list[Purchase]\nBound = typing.TypeVar('Bound', bound=Purchase)\n"
    more += "class Outer(NamedTuple):\n    a: Purchase\n"
    program = release(ORDER + more + server(annotation), is_lazy=is_lazy)
    assert codec.decode(codec.encode(program.Purchase(5))) == program.Purchase(5)


def test_class_may_be_defined_after_the_server(release: Releases, codec: Any) -> None:
    saved = codec.encode(release(ORDER + server("Purchase")).Purchase(5))
    program = release(server("'Late'"))
    with pytest.raises(zc.DecodeError, match="unknown tag"):
        codec.decode(saved)
    exec(ORDER + "Late = Purchase", vars(program))
    assert codec.decode(saved) == program.Purchase(5)


def test_class_may_be_imported_for_type_checkers_only(release: Releases, codec: Any) -> None:
    saved = codec.encode(release(ORDER.replace("Purchase", "Hidden") + server("Hidden")).Hidden(5))
    models = release(ORDER.replace("Purchase", "Hidden"))
    release.add(server("list[Hidden]"), "servers", is_lazy=True)
    assert codec.decode(saved) == models.Hidden(5)


def test_classes_of_a_function_and_of_the_server_are_found(codec: Any) -> None:
    @dataclass
    class Coupon:
        code: str

    @dataclass
    class Basket:
        coupons: list[Coupon]

    class Till(zc.GenServer):
        @dataclass
        class Receipt:
            number: int

        @zc.call
        def pay(self, baskets: list[Basket]) -> Receipt: ...

    values = [Basket([Coupon("a")]), Till.Receipt(1)]
    assert codec.decode(codec.encode(values)) == values


def test_subclass_that_is_defined_later_is_declared(release: Releases, codec: Any) -> None:
    gift = "@dataclass\nclass Gift(Purchase):\n    to: str\n"
    saved = codec.encode(release(ORDER + gift + server("Purchase")).Gift(5, "bob"))
    program = release(ORDER + server("Purchase"))
    codec.encode(program.Purchase(1))
    exec(gift, vars(program))
    assert codec.decode(saved) == program.Gift(5, "bob")


@pytest.mark.parametrize("annotation", ["Any", "object", "BaseModel", "type[Purchase]", "typing.Literal['Purchase']"])
def test_class_that_nothing_names_is_never_built(release: Releases, codec: Any, annotation: str) -> None:
    model = "class Purchase(BaseModel):\n    cents: int\n"
    saved = codec.encode(release(model + server("Purchase")).Purchase(cents=5))
    program = release(model + server(annotation), is_lazy=True)
    with pytest.raises(zc.DecodeError, match=r"unknown tag 'released_shop\.models:Purchase'"):
        codec.decode(saved)
    with pytest.raises(zc.EncodeError, match="Purchase is not registered: name it in the annotation of a typed method"):
        codec.encode(program.Purchase(cents=5))


def test_model_that_is_not_frozen_can_be_sent_as_its_error_advises(release: Releases, codec: Any) -> None:
    model = "class Purchase(BaseModel):\n    cents: int\n"
    durable = "class Shop(zc.GenServer, durable='test declared'):\n    last: Purchase | None = None\n"
    for source in (model + server("Purchase"), model + durable, "@zc.message\n" + model):
        program = release(source)
        assert codec.decode(codec.encode(program.Purchase(cents=5))) == program.Purchase(cents=5)


def test_class_is_found_after_it_has_moved(release: Releases, codec: Any) -> None:
    saved = codec.encode(release(ORDER + server("Purchase")).Purchase(5))
    moved = release(ORDER + server("Purchase"), "orders")
    assert codec.decode(saved) == moved.Purchase(5)


def test_class_of_the_same_name_in_another_module_is_not_taken_for_it(release: Releases, codec: Any) -> None:
    saved = codec.encode(release(ORDER + server("Purchase")).Purchase(5))
    release(ORDER)
    release.add(ORDER + server("Purchase"), "billing")
    with pytest.raises(zc.DecodeError, match="unknown tag"):
        codec.decode(saved)


def test_moved_class_with_a_namesake_is_found_as_the_error_advises(release: Releases, codec: Any) -> None:
    saved = codec.encode(release(ORDER + server("Purchase")).Purchase(5))
    moved = release(ORDER + server("Purchase"), "orders")
    release.add(ORDER + server("Purchase"), "billing")
    with pytest.raises(zc.DecodeError, match=r"billing:Purchase or .*orders:Purchase: give that class @zc.message"):
        codec.decode(saved)
    zc.message(tag="released_shop.models:Purchase")(moved.Purchase)
    assert codec.decode(saved) == moved.Purchase(5)


def test_unknown_class_of_a_program_imports_nothing(release: Releases, monkeypatch: pytest.MonkeyPatch) -> None:
    """A rolling deploy brings such classes, and importing the rest of the package blocks the loop."""
    saved = zc.encode(release(ORDER + server("Purchase")).Purchase(5))
    release("")
    monkeypatch.setattr("zmqcluster.native.declarations.import_common", lambda: pytest.fail("imported"))
    with pytest.raises(zc.DecodeError, match="unknown tag"):
        zc.decode(saved)


def test_str_class_that_is_registered_as_str_stays_one(release: Releases, codec: Any) -> None:
    program = release("class Kind(enum.StrEnum):\n    A = 'a'\n" + server("Kind"))
    codec.register_str(program.Kind)
    with pytest.raises(zc.EncodeError):
        codec.encode(open)  # now the annotations are read
    assert codec.encode(program.Kind.A) == codec.encode("a")
