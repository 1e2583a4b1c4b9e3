"""A used key with other arguments raises KeyReused, or parks its message. An equal call gets the stored reply."""

import asyncio
from decimal import Decimal
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.program_releases import release as release
from zmqcluster.durable.mail.letter import describe
from zmqcluster.durable.once import once
from zmqcluster.durable.once.call_fingerprints import checksum_of
from zmqcluster.stores.row_store import Stage
from zmqcluster.support.constants import MESSAGE_BYTES_MAX

pytestmark = both_layouts
all_stages = pytest.mark.parametrize("stage", [Stage.NO_ROWS, Stage.SHARED, Stage.UPGRADED])


class Ledger(zc.GenServer, durable="ledgers of reused keys"):
    entries: list = []

    @zc.call
    def book(self, cents, note=""):
        self.entries.append(cents)
        return self.entries

    @zc.call(read_only=True)
    def read(self):
        return self.entries

    @zc.job
    async def settle(ledger, cents):
        await zc.step("book", ledger.book, cents)


ledgers = zc.Workers(Ledger)


class Purse(zc.GenServer, durable="purses of reused keys"):
    """It has no job, and so runs on a store without rows too."""

    sleep_after_s = 1
    entries: list = []

    @zc.call
    def book(self, cents, note=""):
        self.entries.append(cents)
        return self.entries


purses = zc.Workers(Purse)


@all_stages
@pytest.mark.parametrize("pause_s", [0, 60], ids=["awake", "after a sleep"])
async def test_other_arguments_raise_with_the_first_reply(store, stage, pause_s):
    store.present_stage = stage
    await zc.Supervisor.start_link([purses])
    book = purses["a"].book.once("invoice")
    assert await book(10) == [10]
    await asyncio.sleep(pause_s)
    for arguments in ((25,), (10, "note")):
        with pytest.raises(zc.KeyReused) as raised:
            await book(*arguments)
        assert (raised.value.key, raised.value.reply) == ("invoice", [10])
        raised.value.reply.append("the caller's own")
    assert [await book(10.0), await book(cents=Decimal("10.00"), note="")] == [[10], [10]]
    assert await purses["a"].book(1) == [10, 1]


async def test_a_fingerprint_moves_from_the_state_to_its_row(store):
    store.present_stage = Stage.NO_ROWS
    await zc.Supervisor.start_link([purses])
    purse = purses["a"]
    await purse.book.once("first")(10)
    store.present_stage = Stage.UPGRADED
    await asyncio.sleep(120)
    await purse.book.once("second")(20)
    assert store.row_table.lives()
    with pytest.raises(zc.KeyReused):
        await purse.book.once("first")(25)


@all_stages
async def test_a_reply_without_a_fingerprint_is_returned_for_any_arguments(store, stage, monkeypatch):
    store.present_stage = stage
    purse = await Purse.start_link(name="a")
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(once, "hashes_of", lambda _, __, *call: (checksum_of(*call), 0))
        await purse.book.once("invoice")(10)
    assert [await purse.book.once("invoice")(cents=10), await purse.book.once("invoice")(25)] == [[10], [10]]


async def test_a_literal_repetition_survives_a_deploy_that_changes_the_parameters(store, release):
    source = "class Till(zc.GenServer, durable='tills 2'):\n total: int = 0\n @zc.call\n def book(self, {}): return {}"
    for parameters, reply in (("cents, note=''", 1), ("amount=0, memo='hi'", 2)):
        till = await release(source.format(parameters, reply)).Till.start_link(name="a")
        assert await till.book.once("invoice")(10, "hi") == 1
        await zc.stop(till)


async def test_a_stored_message_with_other_arguments_is_parked(node):
    await zc.Supervisor.start_link([ledgers])
    for cents in (10, 25, 10.0):
        await ledgers["a"].book.once("invoice").enqueue(cents)
    await ledgers["a"].book.enqueue(1)
    await asyncio.sleep(5)
    [parked] = node.store.mail_table.letters()
    assert parked.due_ms is None and describe(parked).problem.startswith("KeyReused: The key 'invoice'")
    assert await ledgers["a"].read() == [10, 1]


async def test_a_cancelled_start_with_a_used_key_only_ends_its_own_job(node):
    await zc.Supervisor.start_link([ledgers])
    settle = ledgers["a"].settle
    await settle.result(await settle.start.once("invoice")(10))
    await settle.start.once("invoice").enqueue.after(100)(25)
    await settle.cancel()
    await asyncio.sleep(200)
    assert await ledgers["a"].read() == [10] and node.store.mail_table.letters() == []


class Payment:
    """It cannot be encoded."""

    def __init__(self, cents):
        self.cents = cents


class Till(zc.GenServer, durable="tills of reused keys"):
    total: int = 0

    @zc.call
    def book(self, payments):
        self.total += sum(each.cents for each in payments)
        return self.total


@pytest.mark.zmqcluster(copy_messages=False)
async def test_arguments_that_cannot_be_compared_are_refused_on_the_same_node(node):
    till = await Till.start_link(name="a")
    with pytest.raises(zc.EncodeError, match=r"argument 0 of book\(\)\[0\].*Payment.*did not run"):
        await till.book.once("invoice")([Payment(10)])
    with pytest.raises(zc.EncodeError, match="argument 'payments' of book"):
        await till.book.once("invoice")(payments=[Payment(25)])
    assert await till.book([Payment(1)]) == 1


@pytest.mark.zmqcluster(copy_messages=False)
async def test_an_argument_above_the_size_limit_is_refused_without_a_crash(store):
    purse = await Purse.start_link(name="a")
    with pytest.raises(zc.FrameTooLarge):
        await purse.book.once("invoice")(10, bytes(MESSAGE_BYTES_MAX))
    assert await purse.book.once("invoice")(10) == [10]


class Line(BaseModel):
    cents: int = 0
    id: UUID = Field(default_factory=uuid4)


@zc.message
class Invoice(BaseModel):
    customer: str
    id: UUID = Field(default_factory=uuid4)
    fee: Line = Field(default_factory=Line)
    lines: list[Line] = Field(default_factory=list)


@all_stages
async def test_fields_that_a_factory_has_filled_do_not_count(store, stage):
    store.present_stage = stage
    book = (await Purse.start_link(name="a")).book.once("invoice")
    first = Invoice(customer="ada")
    assert await book(10, {"for": first}) == [10]
    assert await book(10, {"for": Invoice(customer="ada")}) == [10]
    assert await book(10, {"for": Invoice.model_validate(first.model_dump())}) == [10]  # which sets all fields

    with_line, with_fee = Invoice(customer="ada"), Invoice(customer="ada")
    with_line.lines.append(Line())
    with_fee.fee.cents = 5
    for other in (Invoice(customer="bob"), Invoice(customer="ada", id=uuid4()), with_line, with_fee):
        with pytest.raises(zc.KeyReused):
            await book(10, {"for": other})


@pytest.mark.parametrize("earlier_try", [0, 1])
async def test_a_retry_with_generated_fields_matches_across_releases(store, monkeypatch, earlier_try):
    book = (await Purse.start_link(name="a")).book.once("invoice")
    invoice = Invoice(customer="ada")
    for number in range(2):
        with monkeypatch.context() as patch:
            if number == earlier_try:
                patch.setattr(once, "checksum_as_given", lambda *_: 0)
            assert await book(10, invoice) == [10]
