"""What a worker can store and read does not depend on the classes that a Bus of its OS process has met."""

from __future__ import annotations

from collections import defaultdict
from operator import setitem
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.program_releases import Releases
from tests.support.program_releases import release as release
from zmqcluster.durable.jobs.saved_errors import decode_error, encode_error
from zmqcluster.durable.state import state_format
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import decode_stored, encode_declaring, encode_stored

PROGRAM = """
@dataclass
class Paid:
    cents: int = 0

class Currency(enum.Enum):
    AED = 1

def make_local():
    @dataclass
    class Local:
        cents: int = 0

    return Local

Local = make_local()

class Declined(Exception): ...

async def take(event: Paid) -> None: ...

async def give():
    return Paid(1)
"""


class Box(zc.GenServer, durable="boxes of published classes"):
    kept: Any = None
    items: zc.Log[Any]
    table: zc.Table[str, Any]

    @zc.call
    def keep(self, value):
        self.kept = value

    @zc.call
    def append(self, value):
        self.items.append(value)

    @zc.call
    def put(self, value):
        self.table["a"] = value

    @zc.call
    def echo(self, value):
        return value

    @zc.call
    def ignore(self, value): ...

    @zc.call
    def change(self):
        return CHANGES[-1](self)

    @zc.job
    async def wait(box, value=None):
        await zc.wait("go")

    @zc.job
    async def fetch(box):
        await zc.step("fetch", FETCHES[-1])


FETCHES: list[Any] = []
CHANGES: list[Any] = []
boxes = zc.Workers(Box)


async def publish(bus: zc.AsyncBus, program: Any) -> None:
    await bus.publish("paid", program.Paid(1))


async def subscribe(bus: zc.AsyncBus, program: Any) -> None:
    async with bus.subscribe("paid", list[program.Paid]):
        pass


async def serve(bus: zc.AsyncBus, program: Any) -> None:
    await bus.serve("take", program.take)


async def request(bus: zc.AsyncBus, program: Any) -> None:
    await bus.serve("drop", lambda _: None)
    await bus.request("drop", program.Paid(1))


async def reply(bus: zc.AsyncBus, program: Any) -> None:
    await bus.serve("give", program.give)
    await bus.request("give")


async def signal(box: Any, value: object) -> None:
    await box.wait.start()
    await box.wait.signal("go", value)


async def step_result(box: Any, value: object) -> None:
    async def fetch() -> object:
        return value

    FETCHES[:] = [fetch]
    await box.fetch.result(await box.fetch.start())


PLACES = {
    "state": lambda box, value: box.keep([value]),
    "factory": lambda box, value: box.keep(defaultdict(type(value))),
    "log": lambda box, value: box.append(value),
    "table": lambda box, value: box.put(value),
    "reply": lambda box, value: box.echo.once("key")(value),
    "mail": lambda box, value: box.ignore.enqueue(value),
    "job argument": lambda box, value: box.wait.start(value),
    "signal": signal,
    "step result": step_result,
}


@pytest.mark.parametrize("place", ["state", "enum", "factory", "log", "table", "job argument", "step result"])
async def test_a_class_is_stored_before_a_bus_has_met_it(node: zc.Node, release: Releases, place: str) -> None:
    program = release(PROGRAM)

    async def fetch() -> object:
        return program.Paid(1)

    FETCHES[:] = [fetch]
    CHANGES[:] = [
        {
            "state": lambda box: setattr(box, "kept", program.Paid(1)),
            "enum": lambda box: setattr(box, "kept", program.Currency.AED),
            "factory": lambda box: setattr(box, "kept", defaultdict(program.Paid)),
            "log": lambda box: box.items.append(program.Paid(1)),
            "table": lambda box: setitem(box.table, "a", program.Paid(1)),
            "job argument": lambda box: box.wait.start(program.Paid(1)),
            "step result": lambda box: box.fetch.start(),
        }[place]
    ]
    await zc.Supervisor.start_link([boxes])
    job_id = await boxes["a"].change()
    if place == "step result":
        await boxes["a"].fetch.result(job_id)


@pytest.mark.parametrize("use", [publish, subscribe, serve, request, reply])
async def test_a_class_of_a_bus_is_stored_and_read_after_a_restart(node: zc.Node, release: Releases, use: Any) -> None:
    program = release(PROGRAM)
    async with zc.AsyncBus("shop") as bus:
        await use(bus, program)
    stored, _ = encode_stored(program.Paid(1))
    program = release(PROGRAM)
    assert decode_stored(stored) == program.Paid(1)


@pytest.mark.parametrize("place", PLACES)
async def test_a_published_local_class_is_not_stored(node: zc.Node, release: Releases, place: str) -> None:
    program = release(PROGRAM)
    encode_declaring(program.Local(1))
    await zc.Supervisor.start_link([boxes])
    with pytest.raises(zc.ClusterError, match="Local is not registered: name it in the annotation"):
        await PLACES[place](boxes["a"], program.Local(1))


def test_an_attribute_that_may_be_left_out_needs_a_declaration(release: Releases) -> None:
    program = release(PROGRAM + "@dataclass\nclass Cache:\n    size: int")
    paid = program.Paid(1)
    paid.cache = program.Cache(2)
    assert b"Cache" not in encode_stored(paid)[0]


def test_a_saved_error_keeps_an_undeclared_class(release: Releases) -> None:
    program = release(PROGRAM)
    error = program.Declined()
    error.payments = [program.Paid(1)]
    stored = encode_error(error, program.Paid)
    program = release(PROGRAM)
    assert vars(decode_error(stored))["payments"] == [program.Paid(1)]


@pytest.mark.parametrize(
    "declaration",
    [
        "zc.message(Paid)",
        "@zc.message\n@dataclass\nclass Outer:\n    paid: Paid",
        "class Server(zc.GenServer):\n    @zc.call\n    def take(self, paid: Paid): ...",
    ],
)
def test_a_declaration_counts_also_after_a_publish(release: Releases, declaration: str) -> None:
    program = release(PROGRAM)
    published = encode_declaring(program.Paid(1))
    release.add(f"from {program.__name__} import Paid\n{declaration}", "later")
    assert encode_stored(program.Paid(1))[0] == published


@pytest.mark.parametrize("has_published", [False, True])
def test_a_stored_undeclared_class_is_read_and_can_be_stored_again(
    release: Releases, caplog: pytest.LogCaptureFixture, has_published: bool
) -> None:
    def state_of(program: Any) -> dict[str, Any]:
        return {"events": [program.Paid(1), program.Currency.AED]}

    stored = encode_declaring(state_of(release(PROGRAM)))
    program = release(PROGRAM)
    if has_published:
        encode_declaring(state_of(program))
    state = state_format.decode_state(stored)
    assert state == state_of(program)
    assert state_format.decode_state(state_format.encode_state(state)) == state
    assert caplog.text.count("which this program does not declare") == 2


def test_a_generic_model_that_is_read_before_its_first_use_can_be_stored_again(release: Releases) -> None:
    source = "T = typing.TypeVar('T')\nclass Page(BaseModel, typing.Generic[T]):\n    item: T"
    stored = encode_declaring(release(source).Page[int](item=1))
    program = release(source)
    release.add("class Page(BaseModel): ...\nclass Server(zc.GenServer, durable='pages'):\n    page: Page", "other")
    assert decode_stored(stored) == program.Page(item=1)
    assert encode_stored(program.Page[int](item=1))[0] == stored


def test_only_a_store_finds_an_undeclared_class_and_nothing_is_imported(release: Releases) -> None:
    stored = encode_declaring(release(PROGRAM).Paid(1))
    release(PROGRAM)
    with pytest.raises(DecodeError, match="unknown tag"):
        zc.decode(stored)
    for source, module in (("class Paid: ...", "models"), (PROGRAM, "moved")):
        release(source, module)
        with pytest.raises(DecodeError, match="unknown tag"):
            decode_stored(stored)


async def test_a_repeated_call_is_compared_by_the_fields_of_a_published_class(node: zc.Node, release: Releases) -> None:
    program = release(PROGRAM)
    encode_declaring(program.Paid(1))
    await zc.Supervisor.start_link([boxes])
    for _ in range(2):
        await boxes["a"].ignore.once("key")(program.Paid(1))
    with pytest.raises(zc.KeyReused):
        await boxes["a"].ignore.once("key")(program.Paid(2))
