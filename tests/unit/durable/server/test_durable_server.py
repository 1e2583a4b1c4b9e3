"""Durable servers on a node in virtual time, with a store that is slow, unreachable, or loses its answers."""

import asyncio
import math
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, ClassVar, NoReturn

import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore, saved_fields
from zmqcluster.durable.cleanup import sweeper
from zmqcluster.durable.commit import committer
from zmqcluster.durable.server import other_stores
from zmqcluster.durable.state import state_writer
from zmqcluster.runtime.lifecycle.run_node import run_node
from zmqcluster.runtime.wall_clock import WallClock
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.testing.virtual_loop import VirtualLoop


class Donor(zc.GenServer, durable="test donors"):
    total: int = 0
    gifts: list[int] = []

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        self.gifts.append(amount)
        if amount < 0:
            raise ValueError("a bug, after the change")
        return self.total

    @zc.call
    async def give_later(self, amount: int) -> int:
        await asyncio.sleep(0.001)
        self.total += amount
        return self.total

    @zc.call
    async def give_and_save(self, amount: int) -> int:
        self.total += amount
        await zc.saved()
        return self.total

    @zc.call
    def keep_unsendable(self) -> None:
        self.gifts = [1, object()]

    @zc.call
    def reply_unsendable(self) -> object:
        return object()

    @zc.cast
    def note(self, amount: int) -> None:
        self.total += amount

    @zc.call
    def read(self) -> int:
        return self.total


def saved(store: SlowStore, name: str = "aisha", kind: str = "test donors") -> dict[str, object]:
    return saved_fields(store, kind, name)


async def test_a_server_knows_its_key_from_the_start(store: SlowStore) -> None:
    class Room(zc.GenServer, durable="test rooms with a title"):
        guests: int = 0

        def init(self) -> None:
            self.title = zc.own_key()

        @zc.call
        def read(self) -> str:
            return self.title + zc.own_key()

    assert await (await Room.start_link(name="x")).read() == "xx"
    with pytest.raises(zc.UsageError, match=r"own_key\(\) is for"):
        zc.own_key()


async def test_the_reply_comes_after_the_commit(store: SlowStore) -> None:
    donor = await Donor.start_link(name="aisha")
    asked = asyncio.ensure_future(donor.give(10))
    await asyncio.sleep(0.005)
    assert not asked.done() and not store.rows
    assert await asked == 10 and saved(store)["total"] == 10
    assert await donor.give_later(1) == 11 and saved(store)["total"] == 11


async def test_fifty_calls_take_two_commits(store: SlowStore) -> None:
    donor = await Donor.start_link(name="aisha")
    assert await asyncio.gather(*(donor.give(1) for _ in range(50))) == list(range(1, 51))
    assert store.commits_count <= 2


class Basket(zc.GenServer, durable="test baskets"):
    items: list[int] = []

    @zc.call
    def add(self, item: int) -> list[int]:
        self.items.append(item)
        return self.items

    def handle_call(self, request: int, caller: zc.Call) -> zc.NoReply:
        self.items.append(request)
        caller.reply(self.items)
        return zc.NoReply()


@pytest.mark.zmqcluster(copy_messages=False)
async def test_a_reply_shows_no_change_that_came_after_it(store: SlowStore) -> None:
    basket = await Basket.start_link(name="amy")
    assert await asyncio.gather(basket.add(1), zc.call(basket.pid, 2), basket.add(3)) == [[1], [1, 2], [1, 2, 3]]


async def test_a_read_waits_for_the_change_that_it_shows(store: SlowStore) -> None:
    donor = await Donor.start_link(name="aisha")
    given, read = asyncio.ensure_future(donor.give(10)), asyncio.ensure_future(donor.read())
    await asyncio.sleep(0.005)
    assert not read.done()
    assert await asyncio.gather(given, read) == [10, 10]


async def test_a_crash_leaves_the_last_good_state(store: SlowStore) -> None:
    donor = await Donor.start(name="aisha")
    await donor.give(10)
    with pytest.raises(zc.ServerExited):
        await donor.give(-5)
    again = await Donor.start_link(name="aisha")
    assert await again.read() == 10


async def test_a_lost_answer_is_asked_again_and_counts_once(store: SlowStore) -> None:
    donor = await Donor.start_link(name="aisha")
    store.lost_answers_count = 3
    assert await donor.give(10) == 10 and await donor.give(1) == 11


@pytest.mark.parametrize("repeats_itself", [False, True])
async def test_commit_whose_answer_was_lost_does_not_raise_not_saved(
    repeats_itself: bool, store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another instance has built on the change, so the retry is refused."""
    donor = await Donor.start(name="aisha")
    save = store.save

    async def lose_answer(changes: list[Change]) -> Sequence[bool | None]:
        if len(store.rows) == 0:
            assert await save(changes) == [True]
            newer = Change(changes[0].key, "another node", 1, 1, zc.encode({"total": 11, "gifts": [10, 1]}))
            assert await save([newer]) == [True]
            if repeats_itself:  # as the copies in the memory of the nodes do
                return [None]
            raise ConnectionError("no answer")
        return await save(changes)

    monkeypatch.setattr(store, "save", lose_answer)
    with pytest.raises(zc.ServerExited, match="may have been handled"):  # NotSaved would say: ask again
        await donor.give(10)
    assert saved(store)["total"] == 11


async def test_a_store_that_answers_wrongly_is_named_and_the_writer_continues(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    donor, other = await Donor.start(name="aisha"), await Donor.start_link(name="omar")
    with monkeypatch.context() as wrong:

        async def answer_nothing(changes: list[Change]) -> list[bool]:
            return []

        wrong.setattr(store, "save", answer_nothing)
        with pytest.raises(zc.ConfigError, match=r"SlowStore.* has a mistake: it gives 0 answers for 1 rows"):
            await donor.give(10)
    save = store.save

    async def answer_numbers(changes: list[Change]) -> list[int]:
        return [int(is_accepted) for is_accepted in await save(changes)]

    monkeypatch.setattr(store, "save", answer_numbers)
    assert await other.give(10) == 10
    assert await (await Donor.start_link(name="aisha")).read() == 0


@pytest.mark.parametrize(("bytes_max", "rows_max"), [(50, 100), (1_000, 3)])
async def test_many_or_large_states_are_saved_in_several_transactions(
    bytes_max: int, rows_max: int, store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(committer, "SAVED_BYTES_MAX", bytes_max)
    monkeypatch.setattr(committer, "ROWS_MAX", rows_max)
    donors = await asyncio.gather(*(Donor.start(name=str(number)) for number in range(10)))
    assert await asyncio.gather(*(donor.give(1) for donor in donors)) == [1] * 10
    assert 3 <= store.commits_count <= 5  # of 17 bytes for each state
    for donor in donors:
        await zc.stop(donor)


async def test_a_store_that_is_down_delays_and_loses_nothing(
    store: SlowStore, caplog: pytest.LogCaptureFixture
) -> None:
    donor = await Donor.start_link(name="aisha")
    store.away_until_s = asyncio.get_running_loop().time() + 3.0
    assert await donor.give(10) == 10
    store.away_until_s = asyncio.get_running_loop().time() + 30.0
    assert await donor.read() == 10
    with pytest.raises(zc.CallTimeout, match=r"waits for the store.*SlowStore.* has failed since 00:00:\d\d UTC: away"):
        await donor.give(10)
    await asyncio.sleep(60)
    assert saved(store)["total"] == 20  # as CallTimeout says: it may still run
    assert [record.getMessage().partition("> ")[2][:21] for record in caplog.records] == [
        *("fails, and is retried", "works again"),
        *("fails, and is retried", "works again"),
    ]


async def test_a_store_that_fails_at_each_other_request_does_not_fill_the_log(
    store: SlowStore, caplog: pytest.LogCaptureFixture
) -> None:
    donor = await Donor.start_link(name="aisha")
    for _ in range(20):
        store.lost_answers_count = 1
        await donor.give(1)
    assert [record.getMessage().partition(" fails, ")[2][:5] for record in caplog.records] == ["and i", ""]
    assert caplog.records[1].getMessage().endswith("works again")


async def test_a_slow_store_is_worth_a_warning(store: SlowStore, caplog: pytest.LogCaptureFixture) -> None:
    donor = await Donor.start_link(name="aisha")
    store._delay_s = 7.0
    with pytest.raises(zc.CallTimeout, match=r"waits for the store.* has not answered since 00:00:\d\d UTC"):
        await donor.give(10)
    await asyncio.sleep(10)
    store._delay_s = 0.01
    assert "has not answered for 5 s" in caplog.records[0].getMessage()
    assert await donor.read() == 10


async def test_a_message_after_saved_leaves_when_the_change_is_in_the_store(store: SlowStore) -> None:
    class Teller(zc.GenServer, durable="test tellers"):
        total: int = 0

        @zc.cast
        async def give(self, listener: zc.Pid) -> None:
            self.total += 1
            zc.send(listener, "at once")
            await zc.saved()
            zc.send(listener, "saved")

    teller = await Teller.start_link(name="x")
    teller.give(zc.self())
    assert await zc.receive() == "at once" and not store.rows
    assert await zc.receive() == "saved" and saved(store, "x", "test tellers") == {"total": 1}


async def test_an_orderly_stop_saves_what_casts_have_changed(store: SlowStore) -> None:
    donor = await Donor.start(name="aisha")
    donor.note(5)
    await zc.stop(donor)
    assert saved(store)["total"] == 5


async def test_a_server_that_is_told_to_end_is_gone_when_its_state_is_saved(store: SlowStore) -> None:
    donor = await Donor.start(name="aisha")
    donor.note(5)
    await asyncio.sleep(0)
    zc.exit(donor.pid, zc.Shutdown())
    ref = zc.monitor(donor.pid)
    assert await zc.receive(zc.Down) == zc.Down(ref, donor.pid, zc.Shutdown())
    assert saved(store)["total"] == 5


async def test_changes_are_saved_wherever_a_callback_makes_them(store: SlowStore) -> None:
    class Everywhere(zc.GenServer, durable="test everywhere"):
        roll_back_refusals = False
        seen: list[str] = []

        @zc.call
        def refuse(self) -> None:
            self.seen.append("refused")
            raise zc.Refusal(ValueError("no"))

        @zc.call
        def go_on(self) -> zc.Continue:
            self.seen.append("called")
            return zc.Continue("later", reply=None)

        def handle_continue(self, value: str) -> None:
            self.seen.append(value)

        @zc.call
        def reply_by_hand(self) -> zc.NoReply:
            self.seen.append("manual")
            zc.reply(zc.caller(), len(self.seen))
            return zc.NoReply()

        def terminate(self, reason: object) -> None:
            self.seen.append("ended")

    server = await Everywhere.start(name="x")
    with pytest.raises(ValueError, match="no"):
        await server.refuse()
    assert saved(store, "x", "test everywhere") == {"seen": ["refused"]}
    await server.go_on()
    assert await server.reply_by_hand() == 4
    assert saved(store, "x", "test everywhere") == {"seen": ["refused", "called", "later", "manual"]}
    await zc.stop(server)
    assert saved(store, "x", "test everywhere") == {"seen": ["refused", "called", "later", "manual", "ended"]}


async def test_without_a_store_the_error_shows_the_choices(node: zc.Node) -> None:
    node.store = None
    with pytest.raises(zc.StartFailed, match=r"state\.db.*postgresql.*copies"):
        await Donor.start(name="aisha")


async def test_the_older_copy_ends_and_its_caller_is_told(store: SlowStore) -> None:
    old = await Donor.start(name="aisha")
    await old.give(10)
    newer = [Change(Key("test donors", "aisha"), "another node", 1, 1, zc.encode({"total": 11, "gifts": [10, 1]}))]
    assert await store.save(newer) == [True]
    with pytest.raises(zc.NotSaved):
        await old.give(100)
    again = await Donor.start_link(name="aisha")
    assert await again.give(1) == 12


async def test_an_older_copy_that_traps_exits_ends_too_and_shows_nobody_its_refused_state(store: SlowStore) -> None:
    ended = []

    class Trapping(zc.GenServer, durable="test trapping"):
        total: int = 0

        def init(self) -> None:
            zc.trap_exits()

        @zc.call
        async def rest(self) -> None:
            await asyncio.sleep(0.1)

        @zc.call
        def add(self) -> int:
            self.total += 1
            return self.total

        @zc.call
        def read(self) -> int:
            return self.total

        def terminate(self, reason: Any) -> None:
            ended.append(reason)

    old = await Trapping.start(name="x")
    await store.save([Change(Key("test trapping", "x"), "another node", 0, 1, zc.encode({"total": 7}))])
    calls = [asyncio.ensure_future(call) for call in (old.add(), old.rest(), old.read())]
    answers = await asyncio.gather(*calls, return_exceptions=True)
    assert [type(answer) for answer in answers] == [zc.NotSaved, zc.ServerExited, zc.NoProcessError]
    assert ended == [zc.Superseded("test trapping", "x")]


async def test_a_copy_that_was_overtaken_ends_within_seconds_though_nobody_changes_it(store: SlowStore) -> None:
    old = await Donor.start(name="aisha")
    await old.give(10)
    ref = zc.monitor(old.pid)
    await store.save([Change(Key("test donors", "aisha"), "another node", 1, 1, zc.encode({"total": 11, "gifts": []}))])
    assert await zc.receive(zc.Down, timeout_s=6.0) == zc.Down(ref, old.pid, zc.Superseded("test donors", "aisha"))


async def test_load_during_a_commit_waits_for_the_next_one_only_if_that_has_its_key(store: SlowStore) -> None:
    aisha, writer = await Donor.start_link(name="aisha"), state_writer.current_writer()
    aisha.note(1)
    await asyncio.sleep(0.005)  # half of a commit
    aisha.note(2)
    await asyncio.sleep(0.001)
    own, other = (asyncio.get_running_loop().create_future() for _ in range(2))
    writer.load(Key("test donors", "aisha"), own)
    writer.load(Key("test donors", "omar"), other)
    await other
    assert saved(store)["total"] == 1 and not own.done()
    assert zc.decode((await own).state)["total"] == 3


async def test_state_of_a_later_version_is_not_loaded(store: SlowStore) -> None:
    await store.save([Change(Key("test donors", "aisha"), "newer", 0, 2, zc.encode({"total": 5}))])
    with pytest.raises(zc.StartFailed, match="version 2"):
        await Donor.start(name="aisha")


class Converted(zc.GenServer, durable="test converted"):
    total: int = 0

    def init(self) -> None:
        self.total = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


async def test_an_init_that_would_erase_the_state_is_refused(store: SlowStore) -> None:
    first = await Converted.start(name="x")
    await first.add(7)
    await zc.stop(first)
    with pytest.raises(zc.StartFailed, match="init sets 'total' to 0, and another value was saved"):
        await Converted.start(name="x")
    assert saved(store, "x", "test converted") == {"total": 7}


class WithoutDefaults(zc.GenServer, durable="test without defaults"):
    owner: str
    total: int

    def init(self, owner: str) -> None:
        self.owner = owner
        self.total = 0

    @zc.call
    def add(self, amount: int) -> None:
        self.total += amount


async def test_an_init_that_would_erase_a_field_without_a_default_is_refused(store: SlowStore) -> None:
    await zc.stop(await WithoutDefaults.start("ada", name="x"))
    second = await WithoutDefaults.start("ada", name="x")
    await second.add(7)
    await zc.stop(second)
    with pytest.raises(zc.StartFailed, match="init overwrites the saved value of 'total', which has no default"):
        await WithoutDefaults.start("ada", name="x")
    assert saved(store, "x", "test without defaults") == {"owner": "ada", "total": 7}


async def test_a_value_that_cannot_be_saved_is_named_and_nothing_is_lost(store: SlowStore) -> None:
    donor = await Donor.start(name="aisha")
    await donor.give(1)
    with pytest.raises(zc.ServerExited, match=r"Cannot save Donor\.gifts\[1\]: a value of type object"):
        await donor.keep_unsendable()
    assert saved(store)["total"] == 1


async def test_a_large_state_is_worth_one_warning_and_one_above_the_limit_is_not_saved(
    store: SlowStore, caplog: pytest.LogCaptureFixture
) -> None:
    class Album(zc.GenServer, durable="test albums"):
        photos: bytes = b""

        @zc.call
        def add(self, size_bytes: int) -> None:
            self.photos += bytes(size_bytes)

    one, other = await Album.start(name="one"), await Album.start_link(name="other")
    await one.add(60 * 1024)
    assert not caplog.records
    await one.add(10 * 1024)
    await other.add(70 * 1024)
    assert [record.getMessage()[:53] for record in caplog.records] == [
        "the state of test albums 'one' has 71693 bytes, which"
    ]
    with pytest.raises(zc.ServerExited, match=r"StateTooLarge.*'one' has .* bytes, and the limit is 16777216"):
        await one.add(16 * 1024 * 1024)
    assert saved(store, "one", "test albums") == {"photos": bytes(70 * 1024)}


def test_a_class_needs_fields_and_a_name_of_its_own() -> None:
    with pytest.raises(zc.ConfigError, match="nothing to save"):

        class Empty(zc.GenServer, durable="test empty"):
            pass

    with pytest.raises(zc.ConfigError, match=r"class Rich\(Donor, durable="):

        class Rich(Donor):
            pass

    with pytest.raises(zc.ConfigError, match="is the name of"):

        class Other(zc.GenServer, durable="test donors"):
            total: int = 0


async def test_a_reply_that_cannot_be_kept_is_named(store: SlowStore) -> None:
    donor = await Donor.start(name="aisha")
    with pytest.raises(zc.ServerExited, match=r"zc\.replies.*type object"):
        await donor.reply_unsendable.once("card 1")()


def run_to_shutdown(main: Callable[[], Coroutine[Any, Any, None]], store: SlowStore) -> None:
    """Run ``main`` on a node of its own, and shut that node down."""
    loop = VirtualLoop()
    loop.run(run_node(zc.Node(store=store), main))
    loop.close()


def test_two_programs_without_a_node_name_are_two_writers() -> None:
    async def main() -> None:
        await (await Donor.start_link(name="aisha")).give(10)

    writers = set()
    for _ in range(2):
        store = SlowStore()
        run_to_shutdown(main, store)
        writers.add(store.rows[Key("test donors", "aisha")][0])
    assert len(writers) == 2


def test_a_node_that_ends_without_its_store_tells_that_changes_are_lost(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        donor = await Donor.start_link(name="aisha")
        donor.note(10)
        await asyncio.sleep(1.0)

    store = SlowStore()
    store.away_until_s = math.inf
    run_to_shutdown(main, store)
    assert "the node ends before it has saved the last changes of 1 servers" in caplog.text


@pytest.mark.zmqcluster(copy_messages=False)
async def test_its_state_can_be_read_and_replaced_from_outside(store: SlowStore) -> None:
    donor = await Donor.start_link(name="aisha")
    assert await zc.sys.get_state(donor) == {"total": 0, "gifts": []}
    await zc.sys.replace_state(donor, lambda state: {**state, "total": 5})
    assert await donor.read() == 5 and saved(store)["total"] == 5


def account_class(*, has_currency: bool) -> type[zc.GenServer]:
    """Return a class as it is before and after its module is reloaded."""
    if has_currency:

        class Account(zc.GenServer, durable="test reloaded"):
            total: int = 7
            currency: str = "AED"
    else:

        class Account(zc.GenServer, durable="test reloaded"):  # type: ignore[no-redef]
            total: int = 0

    return Account


@pytest.mark.zmqcluster(copy_messages=False)
async def test_change_code_adds_a_new_field_and_cannot_change_the_kind(store: SlowStore) -> None:
    account = await account_class(has_currency=False).start_link(name="x")
    await zc.sys.suspend(account)
    with pytest.raises(zc.ConfigError, match="is saved as 'test reloaded', Donor as 'test donors'"):
        await zc.sys.change_code(account, Donor)
    await zc.sys.change_code(account, account_class(has_currency=True))
    await zc.sys.resume(account)
    await zc.stop(account)
    assert saved(store, "x", "test reloaded") == {"total": 0, "currency": "AED"}


async def test_a_call_with_a_key_counts_once_also_after_a_restart(store: SlowStore) -> None:
    donor = await Donor.start(name="aisha")
    assert await donor.give.once("card 1")(10) == 10
    assert await donor.give.once("card 1").within(5.0)(10) == 10
    assert await donor.give_later.once("card 2")(5) == 15
    await zc.stop(donor)
    again = await Donor.start_link(name="aisha")
    assert await again.give_later.once("card 2")(5) == 15
    assert await again.give.once("card 3")(1) == 16
    assert await again.read() == 16


class Bell(zc.GenServer, durable="test bells"):
    rings: list[str] = []

    @zc.call(raises=zc.ConfigError)
    def set(self, name: str, after_s: Any) -> None:
        zc.set_alarm(name, after_s)

    @zc.call
    def cancel(self, name: str) -> None:
        zc.cancel_alarm(name)

    def handle_info(self, message: zc.Alarm) -> None:
        self.rings.append(message.name)

    @zc.call
    def heard(self) -> list[str]:
        return self.rings


async def test_alarms_ring_once_and_can_be_moved_and_cancelled(store: SlowStore) -> None:
    bell = await Bell.start(name="x")
    await asyncio.gather(bell.set("a", 10), bell.set("b", 20), bell.set("c", 30), bell.set("d", 100))
    await asyncio.gather(bell.cancel("b"), bell.set("a", 40))
    await zc.stop(bell)
    bell = await Bell.start(name="x")
    await asyncio.sleep(50)
    assert await bell.heard() == ["c", "a"]
    await bell.cancel("d")
    await zc.stop(bell)


async def test_alarms_follow_the_wall_clock_when_it_is_set_or_the_host_has_slept(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    bell = await Bell.start_link(name="x")
    await asyncio.gather(bell.set("soon", 100), bell.set("late", 500))
    monkeypatch.setattr(WallClock, "epoch_s", lambda _: 200.0)
    await asyncio.sleep(2 * state_writer.CHECK_S)
    assert await bell.heard() == ["soon"]
    await asyncio.sleep(300)
    assert await bell.heard() == ["soon", "late"]


async def test_an_alarm_takes_any_number_of_seconds_and_nothing_else(store: SlowStore) -> None:
    bell = await Bell.start_link(name="x")
    for wrong in (math.nan, "5", None, True):
        with pytest.raises(zc.ConfigError, match="after a number of seconds, not"):
            await bell.set("wrong", wrong)
    for after_s in (math.inf, 1e300, -5, -math.inf):
        await bell.set(str(after_s), after_s)
    await asyncio.sleep(0.1)
    assert await bell.heard() == ["-5", "-inf"]
    assert 0 < store.alarms[Key("test bells", "x")] < 1 << 50


async def test_an_alarm_reaches_a_full_mailbox(store: SlowStore) -> None:
    class Narrow(zc.GenServer, durable="test narrow"):
        mailbox_bound = 2
        rang: bool = False

        @zc.call
        def remind(self) -> None:
            zc.set_alarm("gift", 1.0)

        def handle_info(self, message: object) -> None:
            self.rang |= isinstance(message, zc.Alarm)

    narrow = await Narrow.start(name="x")
    await narrow.remind()
    await zc.sys.suspend(narrow)
    for _ in range(5):
        zc.send(narrow.pid, "noise")
    await asyncio.sleep(2.0)
    await zc.sys.resume(narrow)
    await zc.stop(narrow)
    assert saved(store, "x", "test narrow") == {"rang": True}


async def test_an_alarm_comes_again_if_its_handler_does_not_end(store: SlowStore) -> None:
    class Mailer(zc.GenServer, durable="test mailers"):
        tries: int = 0

        @zc.call
        def remind(self) -> None:
            zc.set_alarm("mail", 1.0)

        async def handle_info(self, message: zc.Alarm) -> None:
            self.tries += 1
            await zc.saved()
            if self.tries == 1:
                raise ConnectionError("the mail was not sent")
            if self.tries == 2:
                zc.set_alarm("mail", 0.0)  # again, at the same time

        @zc.call
        def read(self) -> int:
            return self.tries

    mailer = await Mailer.start(name="x")
    await mailer.remind()
    zc.monitor(mailer.pid)
    await zc.receive(zc.Down)
    mailer = await Mailer.start_link(name="x")
    await asyncio.sleep(60)
    assert await mailer.read() == 3


async def test_a_server_sleeps_when_it_has_nothing_to_do(store: SlowStore) -> None:
    class Sleeper(zc.GenServer, durable="test busy"):
        sleep_after_s: ClassVar = 10.0
        total: int = 0

        @zc.call
        async def work(self) -> str:
            await asyncio.sleep(60)
            return "done"

        @zc.call
        def reply_late(self) -> zc.NoReply:
            caller = zc.caller()
            self.total += 1
            zc.send_after(60, zc.self(), "now")
            self.waiting = caller
            return zc.NoReply()

        def handle_info(self, message: str) -> None:
            zc.reply(self.waiting, message)

    sleeper = await Sleeper.start(name="x")
    assert await sleeper.work.within(None)() == "done"
    assert await sleeper.reply_late.within(None)() == "now"
    zc.monitor(sleeper.pid)
    assert (await zc.receive(zc.Down, timeout_s=20)).reason == zc.Shutdown("asleep")


async def test_the_event_loop_turns_between_two_checks_of_a_store_that_answers_at_once(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    happened: list[int | str] = []

    async def check(changes: list[Change]) -> list[bool]:
        happened.append(len(changes))
        asyncio.get_running_loop().call_soon(happened.append, "turn")
        return [True] * len(changes)

    monkeypatch.setattr(sweeper, "ROWS_MAX", 2)
    monkeypatch.setattr(store, "check", check)
    for name in "abcdef":
        await Donor.start_link(name=name)
    await asyncio.sleep(state_writer.CHECK_S + 0.1)
    assert happened == [2, "turn"] * 3


async def test_states_can_be_listed_and_forgotten(store: SlowStore) -> None:
    for name in "abc":
        donor = await Donor.start(name=name)
        await donor.give.once("x")(ord(name))
        await zc.stop(donor)
    assert [(name, state["total"]) async for name, state in zc.states("test donors")] == [
        ("a", 97),
        ("b", 98),
        ("c", 99),
    ]
    assert await asyncio.gather(zc.forget("test donors", "b"), zc.forget("test donors", "none")) == [True, False]
    assert not await zc.forget("test donors", "b")
    assert [name async for name, _ in zc.states("test donors")] == ["a", "c"]
    donor = await Donor.start_link(name="b")
    assert await donor.read() == 0


async def test_a_server_that_changes_all_the_time_is_forgotten_at_once(store: SlowStore) -> None:
    donor = await Donor.start(name="aisha")

    async def give_on() -> None:
        with suppress(zc.NotSaved, zc.NoProcessError):
            while True:
                await donor.give(1)

    givers = [zc.spawn(give_on) for _ in range(3)]
    await asyncio.sleep(1.0)
    assert await zc.forget("test donors", "aisha")
    ref = zc.monitor(givers[0])
    assert (await zc.receive(zc.Down, timeout_s=1.0)).ref == ref
    assert store.rows[Key("test donors", "aisha")][1].state is None


async def test_a_new_version_finds_the_old_attributes_and_may_reset_one(store: SlowStore) -> None:
    class Account(zc.GenServer, durable="test versions"):
        version: ClassVar = 2
        fils: int = 0
        count: int = 0

        def code_change(self, old_version: int, extra: object) -> None:
            assert old_version == 1
            self.fils, self.count = self.total * 100, 0  # type: ignore[attr-defined]

        @zc.call
        def read(self) -> dict[str, object]:
            return vars(self)

    state = zc.encode({"total": 7, "count": 3})
    await store.save([Change(Key("test versions", "x"), "older", 0, 1, state)])
    account = await Account.start(name="x")
    assert await account.read() == {"fils": 700, "count": 0}
    await zc.stop(account)
    assert store.rows[Key("test versions", "x")][1] == Saved(2, 2, zc.encode({"fils": 700, "count": 0}))


async def test_a_server_that_is_killed_while_it_waits_leaves_the_others_served(store: SlowStore) -> None:
    one, other = await Donor.start(name="x"), await Donor.start_link(name="y")
    adding = asyncio.create_task(one.give_and_save(1))
    await asyncio.sleep(0.005)
    zc.exit(one.pid, zc.Kill())
    with pytest.raises(zc.ServerExited):
        await adding
    assert await other.give(1) == 1


async def test_a_state_that_the_store_refuses_ends_its_server_alone(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    save = store.save

    async def refuse(changes: list[Change]) -> list[bool]:
        if any(change.key.name == "bad" for change in changes):
            raise ValueError("no such name")
        return await save(changes)

    monkeypatch.setattr(store, "save", refuse)
    bad, *others = [await Donor.start(name=name) for name in ("bad", "b", "c", "d", "e")]
    ref = zc.monitor(bad.pid)
    answers = await asyncio.gather(bad.give(1), *(each.give(1) for each in others), return_exceptions=True)
    assert isinstance(answers[0], ValueError) and answers[1:] == [1] * 4
    down = await zc.receive(zc.Down)
    assert (down.ref, down.reason.kind) == (ref, "ValueError")
    for each in others:
        await zc.stop(each)


async def test_unusable_store_is_reported_once_for_many_servers(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    requests = []

    async def refuse(*rows: object) -> NoReturn:
        requests.append(rows)
        raise zc.ConfigError("the file is corrupted.")

    monkeypatch.setattr(store, "identity", refuse)
    monkeypatch.setattr(store, "load", refuse)
    starts = [Donor.start(name=str(number)) for number in range(100)]
    failures = await asyncio.gather(*starts, return_exceptions=True)
    assert {str(failure) for failure in failures} == {
        "Donor did not start: Crashed(kind='ConfigError', text='the file is corrupted.')."
    }
    assert len(requests) < 10
    assert [record.name for record in caplog.records] == ["zmqcluster.durable", "zmqcluster.gen_server"]


async def test_many_large_states_are_taken_in_several_turns_of_the_event_loop(store: SlowStore) -> None:
    starts = [0]  # by turn, from the first start on

    async def count_turns() -> None:
        while sum(starts) < len(names):
            await asyncio.sleep(0)
            starts.append(0)

    class Large(zc.GenServer, durable="test large"):
        text: str = ""

        def init(self) -> None:
            if sum(starts) == 0:
                turns.append(asyncio.ensure_future(count_turns()))
            starts[-1] += 1

    turns: list[asyncio.Future[None]] = []
    names = [str(number) for number in range(12)]
    row = ("another node", Saved(1, 1, zc.encode({"text": "x" * 300_000})))
    store.rows.update((Key("test large", name), row) for name in names)
    servers = await asyncio.gather(*(Large.start(name=name) for name in names))
    await asyncio.gather(turns[0], *map(zc.stop, servers))
    assert sum(starts) == 12 and max(starts) <= 8


async def test_what_follows_a_refused_change_is_not_saved_either(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    donor = await Donor.start(name="aisha")
    await donor.give(1)
    save = store.save

    async def refuse_once(changes: list[Change]) -> list[bool]:
        monkeypatch.setattr(store, "save", save)
        await asyncio.sleep(0.01)
        raise ValueError("too many digits")

    monkeypatch.setattr(store, "save", refuse_once)
    refused = asyncio.ensure_future(donor.give(10))
    await asyncio.sleep(0.005)
    answers = await asyncio.gather(refused, donor.give(100), return_exceptions=True)
    assert [type(answer) for answer in answers] == [ValueError, ValueError]
    again = await Donor.start_link(name="aisha")
    assert await again.give(2) == 3


async def test_a_server_that_follows_a_killed_one_has_its_last_change(store: SlowStore) -> None:
    aisha, other = await Donor.start(name="aisha"), await Donor.start_link(name="other")
    saving = asyncio.ensure_future(other.give(1))
    await asyncio.sleep(0.005)  # the store is busy
    given = asyncio.ensure_future(aisha.give(10))
    await asyncio.sleep(0.001)
    zc.exit(aisha.pid, zc.Kill())
    again = await Donor.start_link(name="aisha")
    assert await again.give(1) == 11
    await asyncio.gather(saving, given, return_exceptions=True)


async def test_stale_instance_stops_while_the_writer_is_always_busy(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sweeper, "CHECK_S", 0.5)
    busy, old = await Donor.start_link(name="busy"), await Donor.start(name="aisha")
    await store.save([Change(Key("test donors", "aisha"), "another node", 0, 1, zc.encode({"total": 11}))])
    ref = zc.monitor(old.pid)
    for _ in range(150):
        busy.note(1)
        await asyncio.sleep(0.004)
    assert await zc.receive(zc.Down, timeout_s=0) == zc.Down(ref, old.pid, zc.Superseded("test donors", "aisha"))
    assert zc.process_info(zc.whereis(other_stores.NAME))["queued"] <= 1
    assert await busy.read() == 150


async def test_a_reply_that_is_kept_does_not_change_with_the_state(store: SlowStore) -> None:
    cart = await Basket.start_link(name="x")
    assert await cart.add.once("first")(1) == [1]
    assert await cart.add(2) == [1, 2]
    assert await cart.add.once("first")(1) == [1]


async def test_a_call_that_counts_once_has_wrong_arguments_then_the_server_continues(store: SlowStore) -> None:
    donor = await Donor.start(name="aisha")
    with pytest.raises(TypeError, match="positional arguments"):
        await donor.give.once("card 1")(1, 2)
    assert await donor.give.once("card 1")(1) == 1
    with pytest.raises(zc.ServerExited, match="TypeError"):  # that of the method itself is a crash
        await donor.give.once("card 2")("one")


async def test_a_handler_does_not_continue_after_saved_if_its_change_is_refused(store: SlowStore) -> None:
    happened = []

    class Cashier(zc.GenServer, durable="test cashiers"):
        total: int = 0

        def init(self) -> None:
            zc.trap_exits()

        @zc.call
        async def give(self) -> None:
            self.total += 1
            await zc.saved()
            happened.append("receipt")

        def terminate(self, reason: Any) -> None:
            happened.append(reason)

    old = await Cashier.start(name="x")
    await store.save([Change(Key("test cashiers", "x"), "another node", 0, 1, zc.encode({"total": 7}))])
    with pytest.raises(zc.NotSaved):
        await old.give()
    assert happened == [zc.Superseded("test cashiers", "x")]


async def test_a_call_that_counts_once_cannot_save_its_change_without_its_reply(store: SlowStore) -> None:
    donor = await Donor.start(name="aisha")
    assert await donor.give_and_save(1) == 1
    assert await donor.give_later.once("another call")(0) == 1
    assert await donor.give_and_save(1) == 2
    with pytest.raises(zc.ServerExited, match="could count twice"):
        await donor.give_and_save.once("card 1")(10)
    assert saved(store)["total"] == 2


async def test_a_change_that_waits_when_a_check_ends_its_server_is_not_saved(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    donor = await Donor.start(name="aisha")
    asked: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    async def check(changes: list[Change]) -> list[bool]:  # such as copies, whose next holder has not the later row
        asked.set_result(asyncio.ensure_future(donor.give(10)))
        await asyncio.sleep(0.01)
        return [False]

    monkeypatch.setattr(store, "check", check)
    with pytest.raises(zc.NotSaved):
        await (await asked)
    await asyncio.sleep(1.0)
    assert not store.rows


async def test_a_call_that_has_saved_a_part_of_its_changes_is_not_called_unsaved(store: SlowStore) -> None:
    has_saved, may_go_on = asyncio.Event(), asyncio.Event()

    class Till(zc.GenServer, durable="test tills that save in two steps"):
        total: int = 0

        @zc.call
        async def add_twice(self) -> None:
            self.total += 1
            await zc.saved()
            has_saved.set()
            await may_go_on.wait()
            self.total += 1

    asked = asyncio.ensure_future((await Till.start(name="x")).add_twice())
    await has_saved.wait()
    await zc.forget("test tills that save in two steps", "x")
    may_go_on.set()
    with pytest.raises(zc.ServerExited, match="Superseded"):
        await asked


async def test_an_alarm_that_init_sets_leaves_no_timer_behind(store: SlowStore) -> None:
    class Lease(zc.GenServer, durable="test leases"):
        holder: str = ""

        def init(self) -> None:
            zc.set_alarm("expired", 86_400.0)

    started: list[object] = []
    scheduler = zc.node().scheduler
    observer = scheduler.start_observer
    scheduler.observe_starts(started.append)
    await zc.stop(await Lease.start(name="x"))
    scheduler.observe_starts(observer)
    left_s = [zc.read_timer(each) or 0.0 for each in started if isinstance(each, zc.Ref)]
    assert max(left_s) <= state_writer.CHECK_S


async def test_an_init_that_ends_its_server_does_not_erase_the_state(
    store: SlowStore, caplog: pytest.LogCaptureFixture
) -> None:
    class Meter(zc.GenServer, durable="test meters that are switched off"):
        total: int = 0

        def init(self, total: int) -> zc.Ignore | None:
            self.total = total
            return None if total else zc.Ignore()

    await zc.stop(await Meter.start(5, name="x"))
    with pytest.raises(zc.StartFailed):
        await Meter.start(0, name="x")
    assert saved(store, "x", "test meters that are switched off") == {"total": 5}
    assert "Meter.init sets 'total' to 0" in caplog.text
