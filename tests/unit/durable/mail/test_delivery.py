"""Letters that fail: retries, Undelivered, waiting and parking."""

import asyncio
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

import pytest

import zmqcluster as zc
from tests.unit.durable.mail.post_office import KIND, Account, PostOffice
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.mail.inbox import PAGE_LETTERS_MAX
from zmqcluster.durable.mail.letter import Body, body_of, describe, new_body, new_letter, post, retried, with_body
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.row_store import Letter
from zmqcluster.stores.store import Key

B = Key(KIND, "b")


@zc.message(tag="mail.coin")
@dataclass
class Coin:
    cents: int


def crash(_: Account) -> None:
    raise ValueError("broken")


def refuse(account: Account) -> None:
    post(account._saved, Key(KIND, "c"), "credit", ("passed on",), {})
    zc.set_alarm("later", 100)
    raise KeyError("no")


async def refuse_later(account: Account) -> None:
    await asyncio.sleep(1)
    refuse(account)


def spoil(account: Account) -> None:
    account.notes.append(object())


def end(_: Account) -> None:
    raise zc.ProcessExit(zc.Normal())


async def lose_task(_: Account) -> None:
    zc.spawn_link(crash_soon)
    await asyncio.sleep(10)


async def crash_soon() -> None:
    raise ValueError("broken")


def kill_node(_: Account) -> None:
    """End all servers, and lose what they have not committed."""
    writer = current_writer()
    states = writer.awake()
    writer.discard(set(states))
    for state in sorted(states, key=lambda state: state.pid == zc.self()):
        zc.exit(state.pid, zc.Kill())


def put(store: SlowStore, body: Body, sender: Key = Key(KIND, "a"), count: int = 0) -> Letter:  # noqa: B008
    letter = new_letter(sender, 1, [0, count], B, body, wall_clock().unix_ms())
    store.mail_table.write(B, [], [letter])
    return letter


async def test_a_failing_letter_is_retried_with_growing_pauses(office: PostOffice) -> None:
    times_s = []

    def fail_thrice(account: Account) -> None:
        times_s.append(asyncio.get_running_loop().time())
        assert office.letters()[0].attempts == (len(times_s) if len(times_s) > 1 else 0)  # committed before
        if len(times_s) < 4:
            crash(account)

    office.is_open = False
    Account.behaviour[1] = fail_thrice
    await office.send("a", "b", "credit", 1, 2)
    office.is_open = True
    await office.drain()
    assert (office.saved("b"), office.saved("a", "returned")) == ([1, 2], [])
    assert [round(later - earlier) for earlier, later in pairwise(times_s[1:])] == [2, 4]


@pytest.mark.parametrize(
    ("behaviour", "runs_count", "error"),
    [
        (crash, 4, "ValueError('broken')"),
        (refuse, 1, "KeyError('no')"),
        (refuse_later, 1, "KeyError('no')"),
        (spoil, 4, "StateNotEncodable"),
        (end, 4, "Normal"),
        (lose_task, 4, "broken"),
        (lambda _: zc.saved(), 4, "count twice"),
        (lambda _: zc.caller(), 4, "UsageError"),
        (lambda _: zc.forget(KIND, "b"), 4, "cannot forget itself"),
        (lambda _: zc.Refusal(ValueError("returned")), 1, "returned"),
    ],
)
async def test_an_undelivered_letter_has_had_no_effect(
    office: PostOffice, store: SlowStore, behaviour: Any, runs_count: int, error: str
) -> None:
    Account.behaviour["bad"] = behaviour
    await office.send("a", "b", "credit", 1, "bad", 2)
    store.lost_answers_count = 3
    await office.drain()
    [(receiver, note, text)] = office.saved("a", "returned")
    assert (receiver, note) == ("b", "bad")
    assert error in text
    assert (office.saved("b"), office.saved("c"), store.alarms) == ([1, 2], [], {})
    assert Account.runs == [1, *["bad"] * runs_count, 2]


async def test_a_refused_letter_with_a_once_key_has_had_no_effect(office: PostOffice) -> None:
    Account.behaviour["bad"] = refuse_later
    await office.send("a", "b", "credit", "bad", "good", once_key="key")
    await office.drain()
    assert (office.saved("b"), office.saved("c"), len(office.saved("a", "returned"))) == (["good"], [], 1)


async def test_a_refusal_without_a_change_keeps_the_server_running(office: PostOffice) -> None:
    pid = (await office.open("b")).pid
    await office.send("a", "b", "refuse", "x")
    await office.drain(1)
    assert office.saved("a", "returned")[0][2].startswith("KeyError")
    assert zc.whereis("b") == pid


async def test_a_letter_whose_arguments_do_not_fit_is_held_without_an_attempt(office: PostOffice) -> None:
    await office.send("a", "b", "takes_nothing", "x")
    await asyncio.sleep(100)
    (letter,) = office.letters()
    assert (letter.status, letter.attempts) == ("waiting", 0) and "too many positional arguments" in letter.problem


async def test_a_reply_that_shows_a_refused_change_is_not_sent(office: PostOffice) -> None:
    callers = []

    def tell_and_refuse(account: Account) -> None:
        zc.reply(callers.pop(), account.notes)
        refuse(account)

    Account.behaviour.update(watch=lambda _: callers.append(zc.caller()) or zc.NoReply(), bad=tell_and_refuse)
    watching = (await office.open("b")).credit("watch")
    await office.send("a", "b", "credit", "bad")
    with pytest.raises(zc.ServerExited):
        await watching
    await office.drain()


async def test_failing_letters_do_not_use_up_restarts(office: PostOffice) -> None:
    supervisor = await zc.Supervisor.start_link([zc.ChildSpec("b", Account, name="b")], max_restarts=0)
    office.supervised.add("b")
    Account.behaviour.update(bad=crash, refused=refuse)
    await office.send("a", "b", "credit", "bad", "refused")
    await office.drain()
    assert len(office.saved("a", "returned")) == 2
    await zc.stop(supervisor)


async def test_a_stuck_pair_with_many_letters_blocks_no_other(office: PostOffice) -> None:
    Account.behaviour["bad"] = crash
    later = list(range(2 * PAGE_LETTERS_MAX))
    await office.send("a", "b", "credit", "bad", *later)
    await office.send("c", "b", "credit", "other")
    await asyncio.sleep(6)
    assert office.saved("b") == ["other"]
    assert office.letters()[0].status == "retrying"
    await office.drain()
    assert office.saved("b") == ["other", *later]


async def test_a_letter_that_kills_its_node_returns_and_its_neighbours_do_not(office: PostOffice) -> None:
    office.is_open = False
    Account.behaviour["poison"] = kill_node
    Account.behaviour["slow"] = lambda _: asyncio.sleep(0.001)
    await office.send("a", "b", "credit", 1, "poison", 2)
    await office.send("a", "c", "credit", 3, "slow", 4)
    office.is_open = True
    await office.drain()
    [(_, note, text)] = office.saved("a", "returned")
    assert (note, "node ended" in text) == ("poison", True)
    assert (office.saved("b"), office.saved("c")) == ([1, 2], [3, "slow", 4])
    assert Account.runs.count("poison") <= Account.max_delivery_attempts + 2


async def test_a_letter_waits_for_a_release_that_has_its_method(
    office: PostOffice, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    await office.send("a", "b", "newer", 1)
    await office.send("a", "b", "credit", 2)
    await asyncio.sleep(1)
    commits_count = office.store.commits_count
    await asyncio.sleep(100)
    assert [(each.status, each.attempts) for each in office.letters()] == [("waiting", 0), ("pending", 0)]
    assert office.store.commits_count == commits_count
    assert "for a release that can handle it" in caplog.text
    monkeypatch.setattr(Account, "newer", Account.credit, raising=False)
    await office.drain()
    assert office.saved("b") == [1, 2]


@pytest.mark.parametrize("method", ["handle_undelivered", "terminate", "__class__"])
async def test_a_letter_calls_only_typed_methods(office: PostOffice, method: str) -> None:
    await office.send("a", "b", method, 1)
    await asyncio.sleep(1)
    assert "NoSuchMethod" in office.letters()[0].problem


async def test_an_unknown_class_or_format_waits_and_keeps_unknown_entries(office: PostOffice, store: SlowStore) -> None:
    body = new_body("credit", (Coin(5),), {}).replace(unknown=(("priority", 1),))
    put(store, body.replace(arguments=body.arguments.replace(b"mail.coin", b"mail.note")))
    put(store, body.replace(format=2), Key(KIND, "c"), 1)
    await asyncio.sleep(60)
    assert [(each.status, each.call) for each in office.letters()] == [
        ("waiting", "credit(...)"),
        ("waiting", "credit(Coin)"),
    ]
    assert [body_of(each).unknown for each in store.mail_table.letters()] == [(("priority", 1),)] * 2


@pytest.mark.parametrize("problem", ["not handled", "raises", "forgotten"])
async def test_an_undelivered_that_nobody_takes_is_parked_until_it_is_retried(
    office: PostOffice,
    store: SlowStore,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    problem: str,
) -> None:
    await office.send("a", "b", "refuse", "x", delay_s=1)
    if problem == "not handled":
        monkeypatch.delattr(Account, "handle_undelivered")
    elif problem == "raises":
        Account.behaviour["undelivered"] = crash
    else:
        await zc.forget(KIND, "a")
    await office.drain()
    [letter] = store.mail_table.letters()
    assert (letter.to.name, describe(letter).status, describe(letter).is_undelivered) == ("a", "parked", True)
    assert (office.saved("a", "returned"), office.parked_count) == ([], 1)
    assert "Undelivered(refuse)" in caplog.text
    monkeypatch.undo()
    Account.behaviour.clear()
    assert await store.replace_letter(letter, retried(letter))
    await office.drain()
    assert office.saved("a", "returned") == [("b", "x", "KeyError('x')")]


async def test_a_refused_letter_of_no_worker_is_parked_and_holds_nothing_back(
    office: PostOffice, store: SlowStore
) -> None:
    put(store, new_body("refuse", ("x",), {}), Key("zc.node", "n"))
    put(store, new_body("credit", (1,), {}), Key("zc.node", "n"), 1)
    await office.drain()
    assert [(each.status, each.problem) for each in office.letters()] == [("parked", "KeyError: 'x'")]
    assert office.saved("b") == [1]


@pytest.mark.parametrize("body", [b"", b"\xc1", zc.encode([1]), zc.encode({"method": 1, "arguments": b""})])
async def test_a_malformed_letter_is_parked_unchanged(office: PostOffice, store: SlowStore, body: bytes) -> None:
    letter = put(store, Body("", b""))._replace(body=body)
    store.mail_table.write(B, [], [letter])
    await office.drain()
    assert store.mail_table.letters() == [letter._replace(due_ms=None)]
    assert "Malformed" in office.letters()[0].problem


async def test_a_letter_that_is_dropped_while_its_handler_runs_has_no_effect(
    office: PostOffice, store: SlowStore
) -> None:
    Account.behaviour[1] = lambda _: store.replace_letter(store.mail_table.letters()[0], None)
    await office.send("a", "b", "credit", 1, 2)
    await office.drain()
    assert office.saved("b") == [2]


async def test_a_retry_time_from_a_clock_that_was_far_ahead_is_due(office: PostOffice, store: SlowStore) -> None:
    put(store, new_body("credit", (1,), {}).replace(attempts=1, retry_ms=86_400_000))
    await office.drain(10)
    assert office.saved("b") == [1]


def test_a_damaged_letter_can_be_described_and_retried() -> None:
    body = new_body("credit", (Coin(5),), {"n": 1}, "key", 7).replace(attempts=2, problem="failed")
    letter = new_letter(Key("k", "a"), 7, [0, 0], B, body, 1000)
    for position in range(len(letter.body)):
        for damage in (b"", b"\x00", b"\x90", b"\xa1", b"\xc0", b"\xff"):
            damaged = letter._replace(due_ms=None, body=letter.body[:position] + damage + letter.body[position + 1 :])
            assert (describe(damaged).status, retried(damaged).due_ms) == ("parked", 0)


def test_the_stored_format_is_frozen() -> None:
    letter = new_letter(Key("k", "a"), 7, [0, 0], B, new_body("credit", (Coin(5),), {"n": 1}, "key", 7), 1000)
    assert letter.id == b"".join(number.to_bytes(8) for number in (1000, 1, 7))
    assert letter.body.hex() == (
        "85a66d6574686f64a6637265646974a9617267756d656e7473c426c7230192c71b0191c7170f02c70c0b92a96d61696c2e636f696e05"
        "91a563656e747381a16e01a46c69666507a86f6e63655f6b6579a36b6579ac6861735f6f6e63655f6b6579c3"
    )
    assert with_body(letter, body_of(letter)) == letter
    assert body_of(letter).decoded_arguments() == ((Coin(5),), {"n": 1})


async def test_a_wrong_number_of_attempts_is_refused_at_the_start(store: SlowStore) -> None:
    class Impatient(zc.GenServer, durable="impatient with mail"):
        max_delivery_attempts = 0
        count: int = 0

    with pytest.raises(zc.ConfigError, match="max_delivery_attempts"):
        await Impatient.start(name="x")
