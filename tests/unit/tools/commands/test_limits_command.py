"""The command ``limits``, and limits in the other commands."""

import asyncio
import json
from types import SimpleNamespace

import pytest

import zmqcluster as zc
from tests.support.durable.limited_reports import CHILDREN, GROUP, KEY, KIND, reports, start_five
from tests.support.postgres_server import new_database
from tests.support.running import run
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.tools.commands import chosen_store
from zmqcluster.tools.commands.workers import forget, limits, repair_letters
from zmqcluster.tools.monitoring.workers import saved_limit


@pytest.fixture
def command(terminal, monkeypatch):
    """Runs ``limits`` in virtual time, ``after_s`` after the start of a node with ``children``."""

    async def serve(children, first, after_s, last):
        await zc.Supervisor.start(children)
        await first()
        await asyncio.sleep(after_s)
        return await last

    def command(words="", children=CHILDREN, after_s=10, store="shop", first=lambda: asyncio.sleep(0)):
        def run_action(action):
            return run(serve, children, first, after_s, action, store=terminal.stores[store])

        with monkeypatch.context() as patch:
            patch.setattr(chosen_store, "asyncio", SimpleNamespace(run=run_action))
            for module in (limits, repair_letters):
                patch.setattr(module, "now_ms", lambda: wall_clock().unix_ms())
            return terminal.run("limits", *words.split(), store=store)

    assert command(first=start_five) == 0
    return command


def rows(terminal):
    return [" ".join(line.split()[:4]) for line in terminal.out.splitlines()[1:]]


def test_each_limit_is_listed_and_stalled_only_with_work_and_without_a_node(command, terminal):
    assert command(after_s=300) == 0 and terminal.err == ""
    assert rows(terminal) == ["desks active 2 3", "printers paused 0 2", "unused idle 0 0"]
    assert command(children=[], after_s=400) == 0 and "'desks' has work, and no node runs it" in terminal.err
    assert rows(terminal) == ["desks stalled 2 3", "printers stalled 0 2", "unused idle 0 0"]


def test_holders_and_jobs_show_the_limit_for_which_they_wait(command, terminal):
    assert command("desks") == 0 and terminal.out.count("waits for the limit 'printers'") == 2
    assert repr(GROUP) in terminal.out and "\x1b" not in terminal.out and " due " not in terminal.out
    assert command("desks --json") == 0
    holder = json.loads(terminal.out)["oldest_holders"][0]
    assert (holder["key"], holder["group"], holder["job"]["limits"]) == (KEY, GROUP, ["printers"])
    assert terminal.run("jobs", KIND, store="shop") == 0 and terminal.out.count("waits for the limit 'desks'") == 3


def test_only_the_first_holders_are_shown(command, terminal, monkeypatch):
    monkeypatch.setattr(limits, "SHOWN_HOLDERS_MAX", 1)
    assert command("desks") == 0 and terminal.out.count("permit for") == 1
    assert "the first 1 holders are shown" in terminal.err


def test_a_holder_that_waits_for_a_result_says_so(command, terminal):
    assert command("desks", store="other", first=lambda: reports["parent"].delegate.start(), after_s=100) == 0
    assert "delegate  suspended  waits for another job" in terminal.out


def test_settings_differ_from_the_code_until_they_are_reset(command, terminal):
    assert command("desks --set running=3 rate=5/0.5") == 0 and "is in force" in terminal.err
    assert rows(terminal) == ["desks active 3 2"] and "running=3 (code: 2), rate=5/0.5 (code: none)" in terminal.out
    assert command("desks --reset rate") == 0 and terminal.out.endswith(" running=3 (code: 2)\n")
    assert command("desks --reset") == 0 and terminal.out.endswith(" running=2\n")


def test_changes_without_a_node_are_applied_later_in_their_order(command, terminal):
    assert command("unused --set running=1", children=[]) == 1 and "not in force" in terminal.err
    assert command("unused --set running=none --timeout 0", children=[], after_s=50) == 0
    assert "not in force" in terminal.err and rows(terminal) == ["unused stalled 0 0"]
    assert command("unused", after_s=60) == 0 and "running=none (code: 7)" in terminal.out


def test_wrong_names_and_values_store_nothing(command, terminal):
    assert command("desk --set running=0", children=[]) == 1 and "It has: desks, printers, unused" in terminal.err
    values = ("runing=1", "running", "running=-1", "running=1.5", "running=true", "rate=5", "rate=0/1", "rate=NaN/1")
    for words in ("--set running=0", "desks --reset runing", *(f"desks --set {each}" for each in values)):
        assert command(words, children=[]) == 2, words
    assert terminal.lines("mail", "--json", store="shop") == []


def test_a_limit_that_may_be_in_use_is_not_forgotten(command, terminal, monkeypatch):
    for name in ("desks", "unused"):
        assert terminal.run("forget", *key_of_limit(name), store="shop") == 1 and "add --removed" in terminal.err
    monkeypatch.setattr(forget, "now_ms", lambda: 10_000)  # when its node last ran
    assert terminal.run("forget", *key_of_limit("desks"), "--removed", store="shop") == 1
    assert "is in use" in terminal.err
    assert command() == 0 and rows(terminal)[0] == "desks active 2 3"


def test_a_forgotten_limit_is_not_listed(command, terminal):
    assert terminal.run("forget", *key_of_limit("desks"), "--mail", "--removed", store="shop") == 0
    assert command("desks", children=[]) == 1 and "It has: printers, unused" in terminal.err


@pytest.mark.parametrize("sort", ["sqlite", "postgresql"])
def test_jobs_end_after_an_export_with_their_limits(command, terminal, sort):
    name = new_database() if sort == "postgresql" else "new.db"
    for source, target in (("shop", name), (name, "copy")):
        for kind in (KIND, "zmqcluster.limit:desks", "zmqcluster.limit:printers"):
            assert terminal.load(terminal.lines("states", kind, "--all", store=source), target) == 0
    assert [each["backlog"] for each in terminal.lines("limits", "--json", store=name)] == [3, 2]
    assert command("printers --set running=1", store="copy") == command(store="copy", after_s=60) == 0
    assert rows(terminal)[:2] == ["desks idle 0 0", "printers idle 0 0"]
    assert terminal.lines("jobs", KIND, "--json", store="copy") == []


def test_work_that_is_still_a_letter_counts_for_the_backlog_without_a_node(command, terminal):
    async def enqueue():
        for key in "abc":
            await reports[key].write.start.enqueue()
        await reports["d"].write.start.enqueue.after(3_600)()

    assert command(children=[], first=enqueue) == 0 and "3 in the backlog of 'desks' have not started" in terminal.err
    assert rows(terminal)[0] == "desks active 2 6"
    assert command(after_s=60) == 0 and (rows(terminal)[0], terminal.err) == ("desks active 2 6", "")
    assert command(children=[], first=enqueue, store="new") == 0 and rows(terminal) == ["desks stalled 0 3"]


def test_only_so_many_letters_are_read_for_the_backlog(command, terminal, monkeypatch):
    async def enqueue():
        for key in "abc":
            await reports[key].write.start.enqueue()

    monkeypatch.setattr(saved_limit, "READ_MAX", 2)
    assert command(children=[], first=enqueue, store="new") == 0 and rows(terminal) == ["desks stalled 0 2"]
    assert "a backlog may be longer" in terminal.err
