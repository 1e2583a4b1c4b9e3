"""What programs have saved opens in every later release. Add a format here; never change one."""

import asyncio
import json
import sqlite3
from collections import Counter
from contextlib import closing
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

import zmqcluster as zc
from tests.support.durable.accounts import KIND, Entry, accounts, balances
from tests.support.running import run_real
from zmqcluster.__main__ import main as command
from zmqcluster.durable.state.state_format import decode_state
from zmqcluster.otp.state_machine import Elapsed, Event, Next, Result, State

FROZEN = Path(__file__).with_name("saved_formats")  # see tests/support/durable/freeze_store.py
STATE_1 = (  # {"zc.replies": {"card 1": 7}, "zc.alarms": {"gift": 625000000000}, "total": 5, "note": "hi"}
    "84aa7a632e7265706c69657381a663617264203107a97a632e616c61726d7381a467696674cf0000009184e72a00"
    "a5746f74616c05a46e6f7465a26869"
)
MACHINE_1 = (  # {"zc.timeouts": {"state": (625000000000, "late")}, "_state": "open", "opened": 3}
    "83ab7a632e74696d656f75747381a57374617465c70f0192cf0000009184e72a00a46c617465a65f7374617465a46f70656ea66f70656e6564"
    "03"
)
STATE_WITH_NOTES = (  # see the test of it
    "85a87a632e6e6f74657382aa7a632e7265706c69657393cef4c885cd92c41b0195a57061796572a57061796565a26174a46d656d6fa47265"
    "6e74c4110192ad4575726f70652f4265726c696e00c4020102a97472616e736665727393cef734cf1892c41b0195a57061796572a5706179"
    "6565a26174a46d656d6fa472656e74c4110192ad4575726f70652f4265726c696e00c4020102aa7a632e7265706c69657381a16bc72b0b94"
    "ae73617665642e7472616e73666572a3616461a3626f62c7100700066a47b0b2e40000000000d693a400a97472616e736665727391c72b0b"
    "94ae73617665642e7472616e73666572a3616461a3626f62c7100700066a47b0b2e40000000000d693a400a770726f66696c65c73d0f02c7"
    "170b93ad73617665642e70726f66696c65a3416461a346657a96a46e616d65a463697479a623756e73657491a463697479a82e5f76697369"
    "747303a47365656ec71f0f02c7140b92ae707974686f6e2e436f756e74657281a1610291a56974656d73"
)
SQLITE_1 = f"""
CREATE TABLE zmqcluster_state (
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    revision INTEGER NOT NULL,
    writer TEXT NOT NULL,
    version INTEGER NOT NULL,
    state BLOB,
    wake_ms INTEGER,
    PRIMARY KEY (kind, name)
) WITHOUT ROWID;
CREATE INDEX zmqcluster_alarms ON zmqcluster_state (kind, wake_ms) WHERE wake_ms IS NOT NULL;
CREATE TABLE zmqcluster_store (id TEXT NOT NULL, format INTEGER NOT NULL);
INSERT INTO zmqcluster_store VALUES ('5f0c', 1);
INSERT INTO zmqcluster_state VALUES (
    'saved format', 'aisha', 7, '<a@h 1.5>', 1,
    X'{STATE_1}', 625000000000
), (
    'saved machine', 'front', 7, '<a@h 1.5>', 1,
    X'{MACHINE_1}', 625000000000
);
"""


class Donor(zc.GenServer, durable="saved format"):
    total: int = 0
    rang: list[str] = []

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.call
    def alarms(self) -> list[str]:
        return self.rang

    def handle_info(self, message: zc.Alarm) -> None:
        self.rang.append(message.name)


class Door(zc.StateMachine, durable="saved machine"):
    opened: int = 0

    def initial(self) -> State:
        return self.locked

    def locked(self, event: Event) -> Result:
        return None

    def open(self, event: Event) -> Result:
        if event == Elapsed("state", "late"):
            self.opened += 1
            return Next(self.locked)
        return None


def test_sqlite_file_of_format_1_opens_whole(tmp_path: Path) -> None:
    async def main() -> None:
        donor = await Donor.start(name="aisha")
        assert await donor.give.once("card 1")(100) == 7  # the reply that was saved
        assert await donor.give(1) == 6
        while await donor.alarms() != ["gift"]:  # it was due long ago
            await asyncio.sleep(0.001)
        await zc.stop(donor)
        assert [state async for state in zc.states("saved format")] == [
            ("aisha", {"note": "hi", "total": 6, "rang": ["gift"]})
        ]
        await zc.stop(await Door.start(name="front"))
        assert [state async for state in zc.states("saved machine")] == [("front", {"_state": "locked", "opened": 4})]

    database = sqlite3.connect(tmp_path / "state.db")
    database.executescript(SQLITE_1)
    database.close()
    run_real(main, store=str(tmp_path / "state.db"))


@zc.message(tag="saved.transfer")
@dataclass(frozen=True)
class Transfer:
    """It was saved with ``payer`` first."""

    payee: str
    payer: str
    at: datetime
    memo: str = field(default="", compare=False)


@zc.message(tag="saved.profile")
class Profile(BaseModel):
    name: str
    city: str = "Rabat"  # it was saved with another default
    _visits: int = 0


def test_state_with_notes_opens_whole() -> None:
    state = decode_state(bytes.fromhex(STATE_WITH_NOTES))
    at = datetime(2027, 3, 22, 9, tzinfo=ZoneInfo("Europe/Berlin"))
    transfer = Transfer(payer="ada", payee="bob", at=at, memo="rent")
    profile = state.pop("profile")
    assert repr(state) == repr({"zc.replies": {"k": transfer}, "transfers": [transfer], "seen": Counter(a=2)})
    assert (profile.name, profile.city, profile._visits, profile.model_fields_set) == ("Ada", "Fez", 3, {"name"})


@pytest.mark.parametrize("source", ["sql", "jsonl"])
@pytest.mark.always
def test_store_and_export_of_format_2_open_whole(
    source: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """They have a trimmed Log, a cleared and refilled Table, a reply of ``once``, and a letter in each status."""

    async def main() -> None:
        supervisor = await zc.Supervisor.start([accounts])
        assert await accounts["ada"].credit.once("card 1")(100, "salary") == 100  # the reply that was saved
        _, audit, limits = await accounts["ada"].read()
        assert audit == [*(Entry(Decimal(number)) for number in range(3, 12)), Entry(Decimal(100), "salary")]
        assert limits == [(("day", number), 10 * number) for number in range(5)]
        async with asyncio.timeout(60):  # ada has 82, and gets back what was returned and what fails again
            while await balances() != {"ada": 86, "bob": 4, "cy": 10, "ice": 0}:
                await asyncio.sleep(0.02)
        await zc.stop(supervisor)

    def mail(*arguments: str) -> list[dict[str, object]]:
        assert command(["mail", KIND, *arguments, "--json", "--store", store]) == 0
        return [json.loads(line) for line in capsys.readouterr().out.splitlines()]

    store = str(tmp_path / "state.db")
    if source == "sql":
        with closing(sqlite3.connect(store)) as database:
            database.executescript((FROZEN / "format_2.sql").read_text("utf-8"))
    else:
        assert command(["states", "--import", str(FROZEN / "format_2.jsonl"), "--store", store]) == 0
    assert [(each["status"], each["method"], each["arguments"], each["attempts"]) for each in mail()] == [
        ("waiting", "gone", [1], 0),
        ("delayed", "credit", [4], 0),
        ("delayed", "credit", [10], 0),
        ("parked", "credit", [7], 0),
        ("retrying", "crash", [3], 1),
    ]
    for delayed in mail("--status", "delayed"):
        assert mail("--park", str(delayed["id"])) and mail("--retry", str(delayed["id"]))
    assert mail("--return", "all")
    run_real(main, store=store)
    assert [each["status"] for each in mail()] == ["parked"]


@pytest.mark.parametrize("is_restored", [False, True], ids=["in place", "restored"])
def test_stored_queues_open_whole(is_restored: bool, tmp_path: Path) -> None:
    """The id of each message is its state in the queue "workers". The queue "audit" has handled none."""

    async def consume(topic: str, queue: str, count: int, *, ordered: bool = False) -> list[zc.Message[object]]:
        handled: asyncio.Queue[zc.Message[object]] = asyncio.Queue()
        async with zc.AsyncBus("docs") as bus, asyncio.timeout(60):
            await bus.consume(topic, handled.put, queue=queue, ordered=ordered)
            return [await handled.get() for _ in range(count)]

    async def main() -> None:
        audit = await consume("documents.*", "audit", 4, ordered=True)
        assert [(each.id, each.topic, each.value, each.headers) for each in audit] == [
            (name, "documents.new", {"price": Decimal(number)}, {"tenant": "é"})
            for number, name in enumerate(["handled", "failed", "running", "waiting"])
        ]
        free = ["running", "waiting"] if is_restored else ["waiting"]  # a restore ends the lease
        assert [each.id for each in await consume("documents.*", "workers", len(free))] == free
        assert [each.value for each in await consume("invoices.*", "new", 1)] == [b"\0"]

    frozen = str(tmp_path / "frozen.db")
    store = str(tmp_path / "restored.db") if is_restored else frozen
    with closing(sqlite3.connect(frozen)) as database:
        database.executescript((FROZEN / "format_2_queues.sql").read_text("utf-8"))
    if is_restored:
        assert command(["restore", frozen, "--store", store]) == 0
    run_real(main, store=store)
    with closing(sqlite3.connect(store)) as database:
        failed = database.execute("SELECT failed_count, error FROM zmqcluster_tasks WHERE state = 'failed'").fetchall()
    assert failed == [(1, "ValueError: no paper")]


class Payee(zc.GenServer, durable="saved fingerprints"):
    calls_count: int = 0

    @zc.call
    def pay(self, amount: object, details: object = None, *, urgent: bool = False) -> int:
        self.calls_count += 1
        return self.calls_count


AT = datetime(2027, 3, 22, 9, tzinfo=ZoneInfo("Europe/Berlin"))
DETAILS = {"at": AT, "tags": {"b", "a"}, "items": [1.5, None, b"x", AT.date()], "for": Transfer("bob", "ada", AT)}
# Each key, the arguments of its first call, and those of an equal call that has another checksum.
FINGERPRINTED_CALLS = [
    ("plain", ((10,), {}), ((), {"amount": 10.0})),
    ("decimal", ((Decimal("0.10"),), {"urgent": True}), ((Decimal("0.1"), None), {"urgent": True})),
    ("nested", ((1, DETAILS), {}), ((1,), {"details": dict(reversed(DETAILS.items()))})),
]


@pytest.mark.parametrize("name", ["rows", "state"])
def test_fingerprints_of_calls_still_tell_equal_calls_from_others(name: str, tmp_path: Path) -> None:
    """The replies of one server are rows. The other server has run on a store without rows."""

    async def main() -> None:
        payee = await Payee.start(name=name)
        for number, (key, _, (arguments, keywords)) in enumerate(FINGERPRINTED_CALLS, 1):
            assert await payee.pay.once(key)(*arguments, **keywords) == number
            with pytest.raises(zc.KeyReused):
                await payee.pay.once(key)(25)
        await zc.stop(payee)

    store = str(tmp_path / "state.db")
    with closing(sqlite3.connect(store)) as database:
        database.executescript((FROZEN / "fingerprints.sql").read_text("utf-8"))
    run_real(main, store=store)
