"""``states``, its import, ``backup`` and ``restore`` carry rows, replies and mail, or say that they do not."""

import asyncio
import json
import sys
from base64 import b64decode
from collections.abc import AsyncIterator, Callable
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from pydantic import SecretStr

import zmqcluster as zc
from tests.support.durable.accounts import KIND, LATER_S, Entry, accounts, balances, run_accounts
from tests.support.postgres_server import new_database
from tests.support.running import run
from tests.unit.tools.commands.stored_business import Terminal
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Change, Key
from zmqcluster.tools.commands.workers import states

Lines = list[dict[str, Any]]
ADA = Key(KIND, "ada")
FROZEN = Path(__file__).parents[3] / "conformance" / "saved_formats"


class Counter(zc.GenServer, durable="state_rows.counters"):
    total: int = 0

    @zc.call
    def add(self) -> int:
        zc.set_alarm("later", LATER_S)
        self.total += 1
        return self.total


class Reminder(zc.GenServer, durable="state_rows.reminders"):
    @zc.call
    def begin(self, text: str) -> str:
        return self.remind.start(text)

    @zc.job
    async def remind(reminder: Reminder, text: str) -> tuple[str, str]:
        node = await zc.step("first", node_name)
        await zc.sleep("wait", 600)
        return text, node


reminders = zc.Workers(Reminder)
NODE_NAMES: list[str] = []


async def node_name() -> str:
    return NODE_NAMES.pop()


def contents(lines: Lines) -> Lines:
    """Return an export without the exact states, which have the number of a life."""
    return [{name: value for name, value in line.items() if name != "encoded"} for line in lines]


def test_the_overview_has_sizes_and_last_items_and_is_not_imported(terminal: Terminal) -> None:
    lines = terminal.lines("states", KIND)
    assert "add --all" in terminal.err and "zc." not in terminal.out and "encoded" not in terminal.out
    ada, bob, _, cy = lines
    last = [{"$class": "stored.entry", "amount": str(amount), "memo": ""} for amount in (10, 11, 100)]
    last[-1]["memo"] = "salary"
    assert ada["state"]["audit"] == {"$class": "Log", "count": 10, "start": 3, "last": last}
    assert ada["state"]["limits"] == {"$class": "Table", "count": 5, "last": [[["day", n], 10 * n] for n in (2, 3, 4)]}
    assert (ada["state"]["balance"], bob["messages"], cy["state"], cy["messages"]) == (85, 2, None, 1)
    for line in lines:
        assert terminal.load([line]) == 2 and "export it with --all" in terminal.err
    assert terminal.run("states", "zc.clusters") == 2


def test_imported_workers_have_their_rows_replies_mail_and_refunds(terminal: Terminal) -> None:
    async def work() -> None:
        assert await accounts["ada"].credit.once("card 1")(100, "salary") == 100
        _, audit, limits = await accounts["ada"].read()
        assert (len(audit), audit[0], len(limits)) == (10, Entry(Decimal(3)), 5)
        await accounts["cy"].freeze(True)

    assert terminal.load(terminal.export()) == 0
    assert terminal.load(terminal.export("new"), "newer") == 0
    run_accounts(terminal.stores["newer"], work)
    assert run_accounts(terminal.stores["newer"], balances, 2 * LATER_S) == {"ada": 95, "bob": 0, "cy": 0, "ice": 0}


def test_a_worker_whose_only_rows_are_jobs_is_exported_whole(terminal: Terminal) -> None:
    async def begin() -> str:
        await zc.Supervisor.start([reminders])
        job_id = await reminders["ada"].begin("call bob")
        await asyncio.sleep(1)
        return job_id

    async def result() -> tuple[str, str]:
        await zc.Supervisor.start([reminders])
        return await reminders["ada"].remind.result(job_id, timeout_s=1_000)

    NODE_NAMES[:] = ["new", "old"]
    job_id = run(begin, store=terminal.stores["old"])
    (overview,) = terminal.lines("states", "state_rows.reminders")
    assert overview["jobs"] == [{"id": job_id, "name": "remind", "status": "sleeping", "steps": ["first", "wait"]}]
    assert terminal.load(terminal.lines("states", "state_rows.reminders", "--all")) == 0
    assert run(result, store=terminal.stores["new"]) == ("call bob", "old")


@pytest.mark.parametrize(
    ("file", "ids", "texts"),
    [
        ("format_2_jobs.jsonl", ("fc986d8f091a2b69", "7be702c7041b0fc9"), ("pay the rent", "call bob")),
        ("format_2_inline_jobs.jsonl", ("2033e8f1a486da60", "4a142f4448cc78ba"), ("call bob", "x" * 330)),
    ],
)
def test_frozen_jobs_of_format_2_resume(terminal: Terminal, file: str, ids: tuple[str], texts: tuple[str]) -> None:
    """Never change the files: every later release must open them.

    The first has an ended job and a sleeping one. In the second, all rows of one job are inline, and some of another.
    """

    async def results() -> list[tuple[str, str]]:
        await zc.Supervisor.start([reminders])
        return [await reminders["ada"].remind.result(job_id, timeout_s=2_000) for job_id in ids]

    NODE_NAMES[:] = ["new"]
    assert terminal.run("states", "--import", str(FROZEN / file), store="new") == 0
    assert run(results, store=terminal.stores["new"]) == [(text, "old") for text in texts]


def test_a_move_to_sqlite_to_postgresql_and_back_keeps_everything(terminal: Terminal) -> None:
    lines, url = terminal.export(), new_database()
    assert terminal.load(lines, "first.db") == 0
    first = terminal.export("first.db")
    assert contents(first) == contents(lines)
    assert terminal.run("restore", "first.db", store=url) == 0
    assert terminal.export(url) == first
    assert terminal.run("backup", "back.db", store=url) == 0
    assert terminal.out == f"back.db has 3 states: 3 {KIND}; 15 rows; 4 messages\n"
    assert terminal.export("back.db") == first
    for store in ("first.db", url):
        assert terminal.run("forget", KIND, "ada", store=store) == 0
        assert terminal.run("mail", KIND, "--drop", "all", store=store) == 0
        assert terminal.run("restore", "back.db", "--replace", store=store) == 0
        assert terminal.export(store) == first
    assert terminal.load(first, url) == 0  # the letters are still there
    assert contents(terminal.export(url)) == contents(lines)


def test_a_repeated_import_doubles_no_letter(terminal: Terminal) -> None:
    lines = terminal.export()
    assert terminal.load(lines) == 0
    after = run_accounts(terminal.stores["new"], balances, 2 * LATER_S)
    assert terminal.load(lines) == 0 and "imported before" in terminal.err
    assert terminal.load(lines[-1:]) == 2 and "may have handled" in terminal.err
    assert run_accounts(terminal.stores["new"], balances, 2 * LATER_S) == after and after["cy"] == 10


@pytest.mark.parametrize("has_old_state", [False, True])
def test_an_import_that_fails_at_any_commit_leaves_whole_workers(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch, has_old_state: bool
) -> None:
    class Failing(MemoryStore):
        left_count = -1

        async def save(self, changes: list[Change]) -> list[bool]:
            accepted = await super().save(changes)
            self.left_count -= 1
            if self.left_count == 0:
                raise OSError("no answer")
            return accepted

    def ada_in(lines: Lines) -> Lines:
        return [line for line in contents(lines) if line["name"] == "ada"]

    monkeypatch.setattr(states, "ROWS_MAX", 3)
    lines = terminal.export()
    for commits_count in count(1):
        store = terminal.stores["new"] = Failing()
        if has_old_state:
            run_accounts(store, lambda: accounts["ada"].credit(1), 0)
        before, store.left_count = ada_in(terminal.export("new")), commits_count
        if terminal.load(lines) == 0:
            break
        assert ada_in(terminal.export("new")) in (before, ada_in(lines))
        assert terminal.load(lines) == 0 and contents(terminal.export("new")) == contents(lines)
        assert len(store.row_table.lives()) == 1
    assert commits_count > 7


def test_an_import_does_not_overwrite_a_commit_between_its_steps(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    class InUse(MemoryStore):
        async def save(self, changes: list[Change]) -> list[bool]:
            accepted = await super().save(changes)
            await super().save([Change(ADA, "worker", self.rows[ADA][1].revision, 1, zc.encode({"balance": 1}))])
            return accepted

    monkeypatch.setattr(states, "ROWS_MAX", 3)
    terminal.stores["new"] = InUse()
    assert terminal.load(terminal.export()) == 1 and "in use, such as 'ada'" in terminal.err
    assert [line["state"] for line in terminal.lines("states", KIND, store="new")] == [{"balance": 1}]


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda lines: lines[:5], "ends among the lines of"),
        (lambda lines: lines[1:], "state of stored.accounts 'ada' is missing"),
        (lambda lines: lines[:2] + lines[3:], "with 16 rows, and the file has 15"),
        (lambda lines: lines[:2] + lines[1:], "repeated"),
        (lambda lines: [line for line in lines if "end" not in line], "last line of"),
        (lambda lines: [line for line in lines if "message" not in line], "with 2 messages"),
        (lambda lines: [lines[0], lines[1] | {"value": 5}, *lines[2:]], "row was edited"),
        (lambda lines: [lines[-1] | {"message": {"arguments": [11]}}], "message was edited"),
        (lambda lines: [lines[0] | {"continued": False}], "lacks the rows of audit"),
        (lambda lines: [lines[0] | {"balance": 5}, *lines[1:]], "field 'balance' would not be saved"),
        (lambda lines: [lines[0] | {"state": {"zc.alarms": {}}}, *lines[1:]], "'zc.alarms' is no plain attribute"),
        (lambda lines: [lines[0] | {"state": {"audit": []}}, *lines[1:]], "'audit' is no plain attribute"),
        (lambda lines: [lines[0], {"kind": KIND, "name": "ada", "value": 5}, *lines[1:]], "cannot add one"),
        (lambda lines: [lines[-1] | {"message": lines[-1]["message"] | {"due": "now"}}], "edited at ['due']"),
        (lambda lines: [lines[-1] | {"encoded_message": "*" + lines[-1]["encoded_message"]}], "not base64"),
        (lambda lines: [{"kind": KIND, "name": "ada", "version": 1, "state": {}}, *lines], "another state of"),
    ],
)
def test_a_file_that_lacks_or_changes_a_part_is_refused(
    terminal: Terminal, change: Callable[[Lines], Lines], problem: str
) -> None:
    assert terminal.load(change(terminal.export())) == 2
    assert problem in terminal.err and not terminal.stores["new"].rows


def test_a_name_that_an_object_has_twice_is_refused(terminal: Terminal) -> None:
    Path("twice.jsonl").write_text('{"kind": "k", "name": "a", "version": 1, "state": {"total": 5, "total": 1}}')
    assert terminal.run("states", "--import", "twice.jsonl", store="new") == 2 and "'total' twice" in terminal.err


def test_exports_that_overlap_are_joined(terminal: Terminal) -> None:
    lines = terminal.export()
    assert terminal.load(terminal.lines("states", KIND, "ada", "--all") + lines) == 0
    assert contents(terminal.export("new")) == contents(lines)


def test_a_worker_that_is_renamed_in_the_file_gets_its_refunds(terminal: Terminal) -> None:
    async def freeze() -> None:
        await accounts["cy"].freeze(True)

    assert terminal.load(json.loads(json.dumps(terminal.export()).replace('"ada"', '"ava"'))) == 0
    run_accounts(terminal.stores["new"], freeze)
    assert run_accounts(terminal.stores["new"], balances, 2 * LATER_S) == {"ava": 95, "bob": 0, "cy": 0, "ice": 0}


def test_a_store_without_rows_refuses_them(terminal: Terminal) -> None:
    terminal.stores["new"].present_stage = Stage.NO_ROWS
    assert terminal.load(terminal.export()) == 2
    assert "cannot keep" in terminal.err and not terminal.stores["new"].rows


@pytest.mark.parametrize("changes_count", [1, 99])
@pytest.mark.parametrize("names", [(), ("ada",)], ids=["kind", "worker"])
def test_an_export_of_changing_workers_is_consistent_or_refused(
    terminal: Terminal, names: tuple[str, ...], changes_count: int
) -> None:
    store = terminal.stores["old"]
    changes, rows_of = iter(range(changes_count)), store.rows_of

    async def changing_rows(key: Key, life: int) -> AsyncIterator[Any]:
        if key == ADA and next(changes, None) is not None:
            saved = store.rows[ADA][1]
            await store.save([Change(ADA, "worker", saved.revision, 1, saved.state)])
        async for row in rows_of(key, life):
            yield row

    store.rows_of = changing_rows
    is_refused = changes_count > 1 or not names  # a single worker is read again
    assert terminal.run("states", KIND, *names, "--all") == is_refused
    assert ("cannot be imported" in terminal.err) == is_refused
    with open("export.jsonl", "w") as file:
        file.write(terminal.out)
    assert terminal.run("states", "--import", "export.jsonl", store="new") == 2 * is_refused
    assert bool(terminal.stores["new"].rows) != is_refused


@pytest.mark.parametrize(("stage", "target"), [(Stage.UPGRADED, Stage.NEW), (Stage.NO_ROWS, Stage.NO_ROWS)])
def test_the_export_of_a_plain_class_keeps_replies_and_alarms_through_an_edit(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch, stage: Stage, target: Stage
) -> None:
    async def add(key: str) -> int:
        return await (await Counter.start(name="ada")).add.once(key)()

    terminal.stores["first"].present_stage, terminal.stores["new"].present_stage = stage, target
    run(add, "card 1", store=terminal.stores["first"])
    line, *rest = terminal.lines("states", "state_rows.counters", "--all", store="first")
    assert line["state"] == {"total": 1} and terminal.load([line | {"state": {"total": 5}}, *rest]) == 0
    assert terminal.stores["new"].alarms == terminal.stores["first"].alarms != {}
    assert [run(add, key, store=terminal.stores["new"]) for key in ("card 1", "card 2")] == [1, 6]


def test_the_overview_omits_the_replies_of_once(terminal: Terminal) -> None:
    async def add() -> int:
        return await (await Counter.start(name="ada")).add.once("card 1")()

    terminal.stores["first"].present_stage = Stage.UPGRADED
    run(add, store=terminal.stores["first"])
    (line,) = terminal.lines("states", "state_rows.counters", store="first")
    assert line["omitted"] == "replies of once"


class Vault(zc.GenServer, durable="state_rows.vaults"):
    kept: SecretStr | None = None

    @zc.call
    def keep(self) -> None:
        self.kept = SecretStr("sesame")

    @zc.call
    def issue(self) -> SecretStr:
        return self.kept or SecretStr("sesame")


@pytest.mark.parametrize("place", ["attribute", "reply of once"])
def test_only_an_export_has_a_secret(terminal: Terminal, place: str) -> None:
    async def use() -> None:
        vault = await Vault.start(name="ada")
        await (vault.keep() if place == "attribute" else vault.issue.once("card 1")())

    def has_secret(lines: list[dict[str, Any]]) -> bool:
        exact_forms = [b64decode(text) for line in lines for name, text in line.items() if name.startswith("encoded")]
        return "sesame" in terminal.out or any(b"sesame" in each for each in exact_forms)

    terminal.stores["first"].present_stage = Stage.UPGRADED
    run(use, store=terminal.stores["first"])
    overview = terminal.lines("states", "state_rows.vaults", store="first")
    assert not has_secret(overview) and "add --all" in terminal.err
    assert terminal.load(overview) == 2
    export = terminal.lines("states", "state_rows.vaults", "--all", store="first")
    assert has_secret(export) and terminal.load(export) == 0


def test_json_for_a_terminal_has_no_control_characters(terminal: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    lines = terminal.export()
    assert terminal.out.replace("\n", "").isprintable() and terminal.load(lines) == 0


def test_states_in_a_program_has_views_that_read_rows_when_asked(terminal: Terminal) -> None:
    async def work() -> None:
        (_, ada), (_, bob), _ = [each async for each in zc.states(KIND)]
        audit, limits = ada["audit"], ada["limits"]
        _, entries, items = await accounts["ada"].read()
        assert ([each async for each in audit], [each async for each in limits.items()]) == (entries, items)
        assert (len(audit), await audit.last(2), await audit.get(2), await audit.get(3)) == (
            10, entries[-2:], None, entries[0],
        )  # fmt: skip
        assert (await limits.get(("day", 2)), await limits.get("x", 0)) == (20, 0)
        assert await limits.count(prefix=("day",)) == 5
        assert (await bob["audit"].last(1), await bob["limits"].count()) == ([], 0)
        await zc.forget(KIND, "ada")
        with pytest.raises(zc.UsageError, match="forgotten"):
            await audit.last(1)

    run_accounts(terminal.stores["old"], work)
