"""Delivery of letters: once, in order, in few commits, and fairly beside calls."""

import asyncio
import random
from typing import Any

import pytest

import zmqcluster as zc
from tests.unit.durable.mail.post_office import KIND, Account, PostOffice
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.mail.inbox import BULK_LETTERS_MAX, DELIVERING, PAGE_LETTERS_MAX, Inbox, MailHint
from zmqcluster.durable.mail.letter import post
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.otp.state_machine import Event, Next, State, StateMachine, Told
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.row_store import InboxRange
from zmqcluster.stores.store import Key


def count_reads(store: SlowStore) -> list[list[InboxRange]]:
    reads, read_mail = [], store.read_mail

    async def counting(ranges: list[InboxRange]) -> Any:
        reads.append(ranges)
        pages = await read_mail(ranges)
        await asyncio.sleep(0.05)  # the answer is on its way
        return pages

    store.read_mail = counting
    return reads


@pytest.mark.parametrize("method", ["credit", "tell"])
async def test_letters_arrive_in_order_and_share_commits(office: PostOffice, method: str) -> None:
    await office.send("a", "b", method, *range(600))
    await office.drain(1)
    assert office.saved("b") == Account.runs == list(range(600))
    assert office.store.commits_count <= 10


async def test_a_lone_letter_takes_two_commits_and_one_read(office: PostOffice, store: SlowStore) -> None:
    reads = count_reads(store)
    await office.send("a", "b", "credit", 1)
    await office.drain(1)
    assert (store.commits_count, len(reads)) == (2, 1)


async def test_a_server_without_a_hint_reads_no_mail(office: PostOffice, store: SlowStore) -> None:
    reads = count_reads(store)
    await (await office.open("b")).credit(1)
    await asyncio.sleep(60)
    assert reads == []
    assert zc.decode(store.rows[Key(KIND, "b")][1].state) == {"notes": [1], "returned": []}


async def test_the_inboxes_of_a_node_are_read_in_one_request(office: PostOffice, store: SlowStore) -> None:
    reads = count_reads(store)
    accounts = [await office.open(name) for name in "abc"]
    for account in accounts:
        zc.send(account.pid, MailHint())
    await asyncio.sleep(1)
    assert [len(ranges) for ranges in reads] == [3]
    assert store.commits_count == 0


async def test_a_hint_during_a_read_causes_another(office: PostOffice, store: SlowStore) -> None:
    reads = count_reads(store)
    office.is_open = False
    await office.send("a", "b", "credit", 1)
    [letter] = store.mail_table.letters()
    store.mail_table.write(letter.to, [letter.id], [])
    account = await office.open("b")
    zc.send(account.pid, MailHint())
    await asyncio.sleep(0.03)
    store.mail_table.write(letter.to, [], [letter])
    zc.send(account.pid, MailHint())
    await office.drain(1)
    assert (office.saved("b"), len(reads)) == ([1], 2)


async def test_hints_do_not_repeat_a_letter_whose_commit_waits(office: PostOffice, store: SlowStore) -> None:
    account = await office.open("b")
    await office.send("a", "b", "credit", 1, 2)
    store.away_until_s = asyncio.get_running_loop().time() + 2
    for _ in range(30):
        zc.send(account.pid, MailHint())
        await asyncio.sleep(0.1)
    await office.drain()
    assert office.saved("b") == Account.runs == [1, 2]


async def test_an_inbox_that_the_store_refuses_delays_no_other(office: PostOffice, store: SlowStore) -> None:
    read_mail = store.read_mail

    async def refusing(ranges: list[InboxRange]) -> Any:
        if any(each.key.name == "b" for each in ranges):
            raise ValueError("a damaged page")
        return await read_mail(ranges)

    store.read_mail = refusing
    await asyncio.gather(office.send("a", "b", "credit", 1), office.send("d", "c", "credit", 2))
    await asyncio.sleep(1)
    assert (office.saved("b"), office.saved("c")) == ([], [2])
    store.read_mail = read_mail
    await office.drain()
    assert office.saved("b") == [1]


async def test_a_call_does_not_wait_for_a_page_of_slow_letters(office: PostOffice) -> None:
    Account.behaviour.update(dict.fromkeys(range(50), lambda _: asyncio.sleep(1)))
    await office.send("a", "b", "credit", *range(50))
    await asyncio.sleep(0.5)
    await Account.at("b").credit.within(2)("call")
    await office.drain()


async def test_letters_get_their_share_of_a_mailbox_that_is_never_empty(office: PostOffice) -> None:
    async def repeat(_: Account) -> None:
        await asyncio.sleep(0.001)
        if 99 not in Account.runs:
            Account.at("b").tell("busy")

    Account.behaviour["busy"] = repeat
    account = await office.open("b")
    for _ in range(30):
        account.tell("busy")
    await office.send("a", "b", "credit", *range(100))
    await office.drain()
    assert Account.runs.count("busy") < 400


async def test_order_survives_a_restart_with_a_clock_that_is_behind(
    office: PostOffice, monkeypatch: pytest.MonkeyPatch
) -> None:
    office.is_open = False
    with monkeypatch.context() as patch:
        patch.setattr(wall_clock(), "offset_s", 3600.0)
        await office.send("a", "b", "credit", 1, 2)
    await zc.stop("a")
    await office.send("a", "b", "credit", 3)
    office.is_open = True
    await office.drain()
    assert office.saved("b") == [1, 2, 3]


async def test_a_delayed_letter_takes_its_place_when_it_is_due(office: PostOffice) -> None:
    office.is_open = False
    await office.send("a", "b", "credit", "tomorrow", delay_s=86_400)
    await office.send("a", "b", "credit", "delayed", delay_s=10)
    await office.send("a", "b", "credit", "before")
    await asyncio.sleep(11)
    await office.send("a", "b", "credit", "after")
    office.is_open = True
    await asyncio.sleep(10)
    assert office.saved("b") == ["before", "delayed", "after"]
    assert [each.call for each in office.letters()] == ["credit(str)"]


@pytest.mark.parametrize("method", ["credit", "tell"])
async def test_letters_with_one_once_key_run_once(office: PostOffice, method: str) -> None:
    await office.send("a", "b", method, 1, 1, once_key="")
    await office.send("c", "b", method, 1, once_key="")
    await office.drain()
    assert office.saved("b") == [1]


async def test_an_async_handler_commits_nothing_before_it_returns(office: PostOffice) -> None:
    Account.behaviour[1] = lambda _: asyncio.sleep(20)
    await office.send("a", "b", "credit", 0, 1)
    await asyncio.sleep(10)
    assert office.saved("b") == [0]
    zc.exit(zc.whereis("b"), zc.Shutdown("duplicate"))
    await office.drain()
    assert (office.saved("b"), Account.runs) == ([0, 1], [0, 1, 1])


@pytest.mark.parametrize("action", [zc.Stop(), zc.Reply(5), zc.NoReply()], ids=repr)
async def test_a_letter_whose_handler_returns_an_action_is_consumed(office: PostOffice, action: Any) -> None:
    Account.behaviour[1] = lambda _: action
    await office.send("a", "b", "credit", 1, 2)
    await office.drain()
    assert office.saved("b") == Account.runs == [1, 2]


async def test_mail_survives_forget(office: PostOffice) -> None:
    await (await office.open("b")).credit("old")
    await office.send("a", "b", "credit", "new", delay_s=10)
    await zc.forget(KIND, "a")
    await zc.forget(KIND, "b")
    await office.drain()
    assert office.saved("b") == ["new"]


async def test_a_backlog_costs_one_more_commit_and_leaves_no_mark(office: PostOffice) -> None:
    office.is_open = False
    await office.send("a", "b", "credit", *range(2 * PAGE_LETTERS_MAX))
    office.is_open = True
    await office.drain()
    assert office.store.commits_count <= 10
    assert office.saved("b", DELIVERING) is None


async def test_a_burst_of_new_letters_is_read_in_large_pages(office: PostOffice, store: SlowStore) -> None:
    reads = count_reads(store)
    await office.send("a", "b", "credit", *range(1_000))
    await office.drain()
    assert office.saved("b") == Account.runs == list(range(1_000))
    assert [wanted.count_max for (wanted,) in reads][:2] == [PAGE_LETTERS_MAX, BULK_LETTERS_MAX]


async def test_old_letters_in_a_large_page_are_no_more_than_a_successor_marks(
    office: PostOffice, store: SlowStore
) -> None:
    handled_counts, read_mail = [], store.read_mail

    async def counting(ranges: list[InboxRange]) -> Any:
        handled_counts.append(len(Account.runs))
        return await read_mail(ranges)

    store.read_mail = counting
    Account.behaviour[299] = lambda _: asyncio.sleep(2)
    await office.send("a", "b", "credit", *range(1_000))
    await office.drain()
    assert office.saved("b") == Account.runs == list(range(1_000))
    assert handled_counts[:4] == [0, PAGE_LETTERS_MAX, 300 + PAGE_LETTERS_MAX, 300 + 2 * PAGE_LETTERS_MAX]


async def test_a_server_does_not_fall_asleep_while_it_reads(office: PostOffice) -> None:
    account = await office.open("b")
    server = zc.core.current_scheduler().server_of(account.pid)
    zc.send(account.pid, MailHint())
    await asyncio.sleep(0.001)
    assert not server._may_sleep()
    await asyncio.sleep(1)
    assert server._may_sleep()


async def test_a_state_machine_gets_letters_in_its_typed_methods(office: PostOffice) -> None:
    class Gate(StateMachine, durable="gates with mail"):
        notes: list[int] = []

        def initial(self) -> State:
            return self.closed

        def closed(self, event: Event) -> Next | None:
            return Next(self.opened) if isinstance(event, Told) else None

        def opened(self, event: Event) -> None:
            pass

        @zc.call
        def send(self, *notes: int) -> None:
            for note in notes:
                post(self._saved, self._saved.store_key, "note", (note,), {})

        @zc.cast
        async def note(self, note: int) -> None:
            self.notes.append(note)
            await self.handle_cast("open")
            if note == 2:
                raise zc.Refusal(ValueError())

        def handle_undelivered(self, undelivered: zc.Undelivered) -> None:
            self.notes.append(-undelivered.arguments[0])

    office.cls = Gate
    await (await office.open("g")).send(2, 1)
    await office.drain()
    assert (office.saved("g"), office.saved("g", "_state")) == ([1, -2], "opened")


@pytest.mark.parametrize("seed", range(10))
async def test_effects_count_once_with_lost_answers_kills_and_twins(
    office: PostOffice, store: SlowStore, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each note is in the receiver's state, in order, or has returned to the sender; never both."""
    draw, writer = random.Random(seed), current_writer()
    monkeypatch.setattr(Account, "max_delivery_attempts", 100)
    refused = set(draw.sample(range(60), 8))
    Account.behaviour.update(dict.fromkeys(range(0, 60, 3), lambda _: asyncio.sleep(0.02)))
    Account.behaviour.update(dict.fromkeys(refused, lambda _: {}["no"]))
    for first in range(0, 60, 3):
        await office.send("a", "b", "credit", *range(first, first + 3))
        store.lost_answers_count = draw.randrange(2)
        if draw.random() < 0.5 and zc.whereis("b") is not None:
            zc.unregister("b")  # it keeps running beside the next instance, as in a partition
        instances = [state for state in writer.awake() if state.store_key.name == "b"]
        for state in instances:
            zc.send(state.pid, MailHint())
        await asyncio.sleep(draw.random() / 10)
        if instances and draw.random() < 0.3:
            zc.exit(draw.choice(instances).pid, zc.Kill())
    await office.drain()
    assert office.saved("b") == [note for note in range(60) if note not in refused]
    assert [note for _, note, _ in office.saved("a", "returned")] == sorted(refused)


@pytest.mark.parametrize(("pause_s", "reads_count"), [(None, 1), (0.01, 2)], ids=["not sent", "in flight"])
async def test_a_letter_needs_another_read_only_if_the_last_one_was_sent(
    office: PostOffice, store: SlowStore, pause_s: float | None, reads_count: int
) -> None:
    await office.open("b")
    reads, inbox = count_reads(store), current_writer().instance_of(Key(KIND, "b")).feature(Inbox)
    inbox.on_letter()
    if pause_s is not None:
        await asyncio.sleep(pause_s)
    inbox.on_letter()
    await asyncio.sleep(1)
    assert len(reads) == reads_count
