"""Which annotated attributes are saved. Without ``from __future__ import annotations``, which hides lazy ones."""

from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Any, ClassVar
from uuid import UUID, uuid4

import httpx
import pytest
from pydantic import Field

import zmqcluster as zc
from tests.support.running import run_real
from tests.unit.durable.slow_store import SlowStore

if TYPE_CHECKING:
    import typing as t
    from decimal import Decimal


class Account(zc.GenServer, durable="test fields"):
    version: ClassVar[int] = 2
    total: int = 0
    text: "ClassVar[str]" = "a text as an annotation"  # noqa: UP037
    currency: "str" = "AED"  # noqa: UP037


def test_fields_are_annotated_and_no_class_variables() -> None:
    assert Account._durable is not None
    assert Account._durable.names == ("total", "currency")


def test_annotations_may_name_what_only_type_checkers_import() -> None:
    class Lazy(zc.GenServer, durable="test lazy fields"):
        version: t.ClassVar[int] = 2
        total: Decimal | None = None

    assert Lazy._durable is not None
    assert Lazy._durable.names == ("total",)


@pytest.mark.parametrize("value", [timedelta(minutes=5), "60", -1.0])
def test_the_time_until_a_server_sleeps_is_a_number_of_seconds(value: object) -> None:
    with pytest.raises(zc.ConfigError, match="sleep_after_s is None or a number of seconds"):

        class Sleeper(zc.GenServer, durable="test fields of a sleeper"):
            sleep_after_s: ClassVar = value
            total: int = 0


def test_annotated_attributes_of_a_mixin_are_fields() -> None:
    class Audited:
        changes_count: int = 0

    class Ledger(Audited, zc.GenServer, durable="test fields of a mixin"):
        total: int = 0

    assert Ledger._durable is not None
    assert Ledger._durable.names == ("changes_count", "total")


class Slot(zc.GenServer, durable="test fields with our names"):
    start: int = 1
    at: str = "home"
    dest: str = "Fez"
    pid: int = 4711

    @zc.call
    def move(self, by: int) -> tuple[int, str, str, int]:
        self.start += by
        return self.start, self.at, self.dest, self.pid


class LaterSlot(Slot, durable="test fields with our names, inherited"):
    pass


@pytest.mark.parametrize("cls", [Slot, LaterSlot])
async def test_attributes_may_have_the_names_of_class_methods_and_handles(store: SlowStore, cls: type[Any]) -> None:
    slot = await cls.start(name="a")
    assert await slot.move(1) == (2, "home", "Fez", 4711)
    assert zc.is_alive(slot.pid)
    await zc.stop(slot)
    slots = zc.Workers(cls)
    await zc.Supervisor.start_link([slots])
    assert await slots["a"].move(1) == (3, "home", "Fez", 4711)


@pytest.mark.parametrize(("base", "name"), [(zc.GenServer, "init"), (zc.StateMachine, "initial")])
def test_attribute_with_the_name_of_a_callback_is_refused(base: type[Any], name: str) -> None:
    with pytest.raises(zc.ConfigError, match=f"Job.{name} cannot be an attribute: .* such as {name}_"):
        type("Job", (base,), {"__annotations__": {name: bool}, name: False}, durable="test fields of a job")


async def test_default_factory_is_called_for_each_server_and_its_value_lasts(store: SlowStore) -> None:
    class Cart(zc.GenServer, durable="test fields with factories"):
        items: list[str] = field(default_factory=list)
        id: UUID = Field(default_factory=uuid4)
        count: int = field(default=3)

        @zc.call
        def add(self, *items: str) -> tuple[list[str], int, UUID]:
            self.items += items
            return self.items, self.count, self.id

    one, other = await Cart.start_link(name="one"), await Cart.start(name="other")
    first, second = await one.add("tea"), await other.add()
    assert (first[:2], second[:2]) == ((["tea"], 3), ([], 3)) and first[2] != second[2]
    await zc.stop(other)
    assert await (await Cart.start_link(name="other")).add() == second


def test_annotation_in_init_is_refused_with_the_line_to_write() -> None:
    with pytest.raises(zc.ConfigError, match=r"init annotates self.items.* write `items: list\[str\] = \.\.\.` in the"):

        class Cart(zc.GenServer, durable="test fields in init"):
            total: int = 0

            def init(self) -> None:
                self.items: list[str] = []


async def test_init_may_set_attributes_that_are_not_saved(store: SlowStore, caplog: pytest.LogCaptureFixture) -> None:
    class Cart(zc.GenServer, durable="test fields that are not saved"):
        total: int

        def init(self) -> None:
            class Meter:
                def __init__(self) -> None:
                    self.count: int = 0

            self.total: int = 0
            self._cache: dict[str, int] = {}
            self.meter = Meter()

    await Cart.start_link(name="one")
    assert not caplog.messages


async def test_client_as_an_attribute_works_as_its_error_advises(store: SlowStore) -> None:
    class Mailer(zc.GenServer):
        def init(self) -> None:
            self.client = httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(202)))

        @zc.call
        async def mail(self) -> int:
            return (await self.client.post("http://mail.invalid")).status_code

    class Wrong(Mailer, durable="test fields with a client"):
        client: httpx.AsyncClient

    class Right(Mailer, durable="test fields without a client"):
        sent: int = 0

    advice = r"Wrong\.client: a value of type httpx\.AsyncClient .* remove `client: \.\.\.` from the body of the class"
    with pytest.raises(zc.StartFailed, match=advice):
        await Wrong.start(name="a")
    assert await (await Right.start_link(name="a")).mail() == 202


@pytest.mark.parametrize("key", [7, UUID(int=7)])
async def test_key_that_is_no_text_works_as_its_error_advises(store: SlowStore, key: Any) -> None:
    with pytest.raises(zc.ConfigError, match=r"write name=str\(key\)"):
        await Account.start(name=key)
    await zc.stop(await Account.start(name=str(key)))


def test_callback_in_a_field_that_is_not_compared_reaches_a_server_of_this_node() -> None:
    @dataclass
    class Job:
        on_done: Any = field(default=None, compare=False)

    class Runner(zc.GenServer, durable="test fields with a job"):
        count: int = 0

        @zc.call
        def run(self, job: Job) -> None:
            job.on_done("done")

    async def main() -> None:
        await (await Runner.start_link(name="a")).run(Job(done.append))

    done: list[str] = []
    run_real(main, store="copies")  # the fixture copies every message, as if it came from another node
    assert done == ["done"]
