"""``find`` takes values as it prints them, and no command selects more than the key that it was given."""

import asyncio
import json
from datetime import datetime
from decimal import Decimal
from enum import IntEnum, StrEnum
from pathlib import Path
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pytest

import zmqcluster as zc
from tests.support.running import run
from tests.unit.tools.commands.stored_business import Terminal
from zmqcluster.__main__ import main
from zmqcluster.stores.sqlite import SqliteStore

KIND = "parcels"
KEYS = ("-1", "-1e3", "--", "--json", "--all", "a/b", "007", "--j")


class Stage(StrEnum):
    PACKED = "SENT"  # the name of another member
    SENT = "on its way"


class Rank(IntEnum):
    LOW = -1
    HIGH = 20
    UNUSED = 30


class Slot(NamedTuple):
    rank: Rank
    row: int


class Parcel(zc.GenServer, durable=KIND):
    stage: Stage | None = None
    rank: Rank = Rank.LOW
    fee: Decimal = Decimal(0)
    due: datetime | None = None
    seal: bytes = b""
    code: Decimal | str = ""
    lane: tuple[str, Decimal] = ("", Decimal(0))
    slot: Slot | None = None
    label: str = "--count"
    by_label = zc.Index("label")
    by_stage = zc.Index("stage", "rank")
    by_rank = zc.Index("rank")
    by_fee = zc.Index("fee")
    by_due = zc.Index("due")
    by_seal = zc.Index("seal")
    by_code = zc.Index("code")
    by_lane = zc.Index("lane")
    by_slot = zc.Index("slot")

    @zc.call
    def fill(self, number: int) -> None:
        self.stage, self.rank = [*Stage, None][number % 3], [Rank.LOW, Rank.HIGH][number % 2]
        self.fee, self.seal = Decimal(f"-{number}E+3"), bytes([number, 39])
        self.due = datetime(2030, 10, 27, 2, 30 + number // 2, fold=number % 2, tzinfo=ZoneInfo("Europe/Berlin"))
        self.code = Decimal(number) if number % 2 else str(number)
        self.lane, self.slot = (str(number), Decimal("1.50")), Slot(self.rank, number)


@pytest.fixture
def shop(terminal: Terminal) -> Terminal:
    async def fill() -> None:
        await zc.Supervisor.start([parcels := zc.Workers(Parcel)])
        for number, key in enumerate(KEYS):
            await parcels[key].fill(number)
        await asyncio.sleep(30)

    run(fill, store=SqliteStore("shop.db"))
    return terminal


def command(capsys: pytest.CaptureFixture[str], name: str, *words: str) -> tuple[int, list[str], str]:
    """Return the exit code, the keys that were printed, and the remarks."""
    capsys.readouterr()
    try:
        code = main([name, "--store", "shop.db", *words])
    except SystemExit as error:  # of argparse
        code = error.code
    out, err = capsys.readouterr()
    return code, sorted(json.loads(line)["name"] for line in out.splitlines()), err


def test_find_takes_each_value_as_it_prints_it(shop: Terminal, capsys: pytest.CaptureFixture[str]) -> None:
    lines = shop.lines("find", KIND, "by_fee", store="shop.db")
    for attribute in ("stage", "rank", "fee", "due", "seal", "code", "lane", "slot"):
        for value in (line["state"][attribute] for line in lines[:3]):
            expected = sorted(line["name"] for line in lines if line["state"][attribute] == value)
            needs_quotes = attribute == "code" or not isinstance(value, str)
            for text in [json.dumps(value)] if needs_quotes else [json.dumps(value), value]:
                assert command(capsys, "find", KIND, f"by_{attribute}", text) == (0, expected, ""), text
    assert command(capsys, "find", KIND, "by_stage", "on its way", "HIGH")[1] == ["--j", "-1e3"]
    assert command(capsys, "find", KIND, "by_stage", "PACKED", "--start", "HIGH")[1] == ["--json"]
    assert command(capsys, "find", KIND, "by_rank", "20")[1] == ["--j", "--json", "-1e3", "a/b"]
    assert command(capsys, "find", KIND, "by_rank", "UNUSED")[:2] == (0, [])
    assert command(capsys, "find", KIND, "by_rank", "--stop", "UNUSED")[:2] == (2, [])
    assert "taken as a value" in command(capsys, "find", KIND, "by_stage", "--stop", "LOST")[2]


def test_key_selects_one_worker_or_is_refused(shop: Terminal, capsys: pytest.CaptureFixture[str]) -> None:
    for key in KEYS:
        assert command(capsys, "states", "--", KIND, key)[:2] == (0, [key])
    assert command(capsys, "states", KIND, "-1e3")[:2] == (0, ["-1e3"])
    assert command(capsys, "states", KIND, "")[:2] == (1, [])
    assert command(capsys, "states", "--all", KIND)[:2] == (0, sorted(KEYS))
    for words, problem in [
        (("states", KIND, "--all"), "--all is an option, and the key of a worker"),
        (("jobs", KIND, "--json", "--cancel", "--status", "failed"), "the key of a worker"),
        (("mail", KIND, "--json", "--drop", "all"), "the key of a worker"),
        (("jobs", KIND, "--retry", "--json"), "the key of a worker"),
        (("jobs", KIND, "--j", "--retry"), "unrecognized arguments: --j"),
        (("find", KIND, "by_label", "--count"), "--count is an option, and a value in the index"),
        (("jobs", "--retry", KIND, "--"), "no key follows"),
        (("jobs", "--status", "failed", "--cancel", KIND), "no key is given"),
        (("jobs", "--send", "approval", KIND), "no key is given"),
        (("jobs", "--cancel", "--all", KIND, "007"), "leave out --all or the key"),
        (("mail", "", "--drop", "all"), "the kind is empty"),
        (("restore", "backup.db", "--replace", "--store", ""), "the store is empty"),
        (("states", KIND, "--node", ""), "the node is empty"),
    ]:
        code, keys, remarks = command(capsys, *words)
        assert (code, keys) == (2, []) and problem in remarks, words


def test_harmless_forms_are_accepted(shop: Terminal, capsys: pytest.CaptureFixture[str]) -> None:
    assert command(capsys, "states", KIND, "007", "--")[:2] == (0, ["007"])
    assert command(capsys, "find", KIND, "by_rank", "--limit", "1")[:2] == (0, ["--"])
    assert command(capsys, "find", KIND, "by_label", '"--count"')[:2] == (0, sorted(KEYS))


def test_import_refuses_a_file_with_more_than_was_named(shop: Terminal, capsys: pytest.CaptureFixture[str]) -> None:
    capsys.readouterr()
    assert main(["states", "--store", "shop.db", "--all", KIND]) == 0
    Path("all.jsonl").write_text(capsys.readouterr().out)
    assert f"{len(KEYS)} states saved" in command(capsys, "states", KIND, "--import", "all.jsonl")[2]
    for selection in ([KIND, "007"], ["letters"]):
        code, _, remarks = command(capsys, "states", *selection, "--import", "all.jsonl")
        assert code == 2 and "Nothing was saved: leave out the kind" in remarks


def test_repair_of_all_workers_says_so(shop: Terminal, capsys: pytest.CaptureFixture[str]) -> None:
    assert "applies to all workers of the kind 'parcels'" in command(capsys, "jobs", KIND, "--retry")[2]
    assert command(capsys, "jobs", KIND, "", "--retry")[2] == "no job matches\n"
