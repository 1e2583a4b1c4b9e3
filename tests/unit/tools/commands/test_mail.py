"""The commands ``mail`` and ``forget``, with the workers that see their results."""

import asyncio

import pytest

from tests.support.durable.accounts import KIND, LATER_S, accounts, balances, run_accounts
from tests.support.layouts import both_layouts
from tests.support.postgres_server import new_database
from tests.unit.tools.commands.stored_business import Terminal
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.row_store import Letter, Stage
from zmqcluster.stores.store import Change, Key

pytestmark = both_layouts


def id_of(terminal: Terminal, status: str) -> str:
    (letter,) = terminal.lines("mail", "--json", "--status", status)
    return str(letter["id"])


def test_letters_are_listed_with_sender_call_and_problem_as_text(terminal: Terminal) -> None:
    waiting, _, _, parked = terminal.lines("mail", "--json")
    assert (waiting["name"], waiting["status"], waiting["sender"]) == ("bob", "waiting", {"kind": KIND, "name": "ada"})
    assert (waiting["method"], waiting["arguments"]) == ("gone", [1]) and "NoSuchMethod" in waiting["problem"]
    assert (parked["sender"], parked["keywords"]) == (None, {"memo": "\x1b[2J\x9b\nnew"})
    assert terminal.run("mail", KIND, "ice") == 0
    name, call, problem = terminal.out.splitlines()
    assert name == f"{KIND} 'ice'" and r'parked    credit(7, memo="\u001b[2J\u009b\nnew")  from enqueue' in call
    assert problem.strip() == r"PermissionError: frozen: \u001b[2J\u009b\nnew"
    assert terminal.run("mail") == 0 and "1 waiting, 1 parked" in terminal.err and "--return ID" in terminal.err


def test_a_parked_letter_is_retried_once(terminal: Terminal) -> None:
    store, parked = terminal.stores["old"], id_of(terminal, "parked")
    run_accounts(store, lambda: accounts["ice"].freeze(False))
    assert terminal.run("mail", KIND, "--retry", "all") == 0 and terminal.err == "1 message(s) retried\n"
    assert terminal.run("mail", "--retry", parked) == 1 and "not parked" in terminal.err
    assert run_accounts(store, balances)["ice"] == 7
    assert terminal.run("mail", "--retry", parked) == 1 and "may have been handled" in terminal.err


def test_only_parked_letters_are_dropped_and_they_are_printed(terminal: Terminal) -> None:
    waiting = id_of(terminal, "waiting")
    assert terminal.run("mail", "--drop", waiting) == 1 and "--park first" in terminal.err
    assert terminal.run("mail", "--drop", "all") == 2
    assert [each["arguments"] for each in terminal.lines("mail", KIND, "--drop", "all", "--json")] == [[7]]
    assert len(terminal.lines("mail", "--json")) == 3


@pytest.mark.parametrize(("action", "ada"), [("--return", 86), ("--park", 85)])
def test_a_letter_for_a_method_that_is_gone_can_be_taken_out_of_the_way(
    terminal: Terminal, action: str, ada: int
) -> None:
    store = terminal.stores["old"]
    assert run_accounts(store, balances, 2 * LATER_S)["bob"] == 0
    assert terminal.run("mail", "--return", id_of(terminal, "parked")) == 1 and "no worker has sent" in terminal.err
    assert terminal.run("mail", KIND, action, "all") == 0
    assert run_accounts(store, balances, 2 * LATER_S) == {"ada": ada, "bob": 4, "cy": 10, "ice": 0}


def test_a_malformed_letter_is_listed_and_a_store_without_mail_says_so(terminal: Terminal) -> None:
    letter = Letter(Key("a\x1b", "b\n"), b"\xff" * 24, Key("c", "d"), 0, b"\xc1")
    terminal.stores["new"].mail_table.write(letter.to, [], [letter])
    assert terminal.run("mail", store="new") == 0 and "Malformed" in terminal.out and "\x1b" not in terminal.out
    terminal.stores["new"].present_stage = Stage.NO_ROWS
    assert terminal.run("mail", store="new") == 2 and "has no mail" in terminal.err


def test_forget_removes_state_and_rows_and_keeps_mail(terminal: Terminal) -> None:
    assert terminal.run("forget", KIND, "ada") == 0 and not terminal.stores["old"].row_table.lives()
    assert terminal.run("forget", KIND, "ada") == 1
    assert terminal.run("forget", KIND, "ice") == 0 and "keeps 1 message" in terminal.err
    assert terminal.run("forget", "zc.clusters", KIND) == 2
    assert len(terminal.lines("mail", "--json")) == 4


@pytest.mark.parametrize("sort", ["memory", "custom", "sqlite", "postgresql"])
def test_forget_with_mail_returns_or_deletes_each_letter(terminal: Terminal, sort: str) -> None:
    store = new_database() if sort == "postgresql" else "new.db" if sort == "sqlite" else "new"
    assert terminal.run("mail", KIND, "--park", "all") == 0
    assert terminal.load(terminal.export(), store) == 0
    if sort == "custom":  # it ignores the writes of a tombstone
        save = terminal.stores[store].save
        terminal.stores[store].save = lambda changes: save([Change(*each) for each in changes])

    def forget(name: str) -> str:
        assert terminal.run("forget", KIND, name, "--mail", store=store) == 0 and "keeps" not in terminal.err
        return terminal.out.splitlines()[-1]

    assert forget("bob") == "2 message(s) returned to their senders, 0 deleted"  # parked, and delayed
    assert forget("cy") == "1 message(s) returned to their senders, 0 deleted"  # it has no state
    assert forget("ice") == "0 message(s) returned to their senders, 1 deleted"
    assert terminal.run("forget", KIND, "bob", "--mail", store=store) == 1
    assert terminal.load(terminal.export(store), "copy") == 0
    assert run_accounts(terminal.stores["copy"], balances) == {"ada": 100}
    assert forget("ada") == "0 message(s) returned to their senders, 3 deleted"  # a return does not return again
    assert terminal.export(store) == []


@pytest.mark.parametrize("sort", ["sqlite", "postgresql"])
def test_sql_stores_count_only_the_parked_letters(terminal: Terminal, sort: str) -> None:
    async def count() -> list[object]:
        store = open_store(name)
        try:
            return [await store.count_parked(kind, 1) for kind in (KIND, "other")]
        finally:
            await store.close()

    name = new_database() if sort == "postgresql" else "new.db"
    assert terminal.run("mail", KIND, "--park", "all") == terminal.load(terminal.export(), name) == 0
    assert asyncio.run(count()) == [(2, ["bob"]), (0, [])]
