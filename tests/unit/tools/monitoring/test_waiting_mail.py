"""The counts of letters by status: all stores agree, and those with SQL read a bounded sample."""

import asyncio

import pytest

from tests.support.postgres_server import new_database
from zmqcluster.durable.mail.letter import Body, encode_arguments, letter_id
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.row_store import Letter, RowChange, RowWrites
from zmqcluster.stores.store import Change, Key
from zmqcluster.tools.monitoring.workers import waiting_mail
from zmqcluster.tools.monitoring.workers.surveys import KindList
from zmqcluster.tools.monitoring.workers.waiting_mail import DELAYED, HELD, OVERDUE, PARKED, QUEUED, WaitingMail

KIND = "hooks"
NOW_MS = 1_800_000_000_000
OVERDUE_MS = NOW_MS - 60_000
SENDER = Key("zc.enqueue", "web")


def letter(name, sent_ms, due_ms=0, problem=""):
    body = Body("send.start", encode_arguments("send", (), {})).replace(problem=problem)
    return Letter(Key(KIND, name), letter_id(sent_ms, 1, 1), SENDER, due_ms, body.encoded())


LETTERS = {
    HELD: [letter("old", OVERDUE_MS - 9, problem="TypeError"), letter("new", NOW_MS - 1, problem="TypeError")],
    OVERDUE: [letter("was delayed", OVERDUE_MS - 2, OVERDUE_MS - 2), letter("old", OVERDUE_MS - 1)],
    QUEUED: [letter("old", OVERDUE_MS), letter("just due", NOW_MS, NOW_MS)],
    DELAYED: [letter("old", NOW_MS + 1, NOW_MS + 1), letter("long " * 200, NOW_MS + 2, NOW_MS + 2)],
    PARKED: [letter("old", 5, None, "ValueError")],
}


@pytest.mark.parametrize("sort", ["memory", "sqlite", "postgresql"])
def test_letters_are_counted_and_listed_by_status_within_bounds(sort, tmp_path, monkeypatch):
    async def send(store, number, letters):
        change = Change(SENDER, "writer", 0, 1, b"\x80")
        assert await store.save([RowChange.of(change, RowWrites(number, 1, sent=letters))]) == [True]

    async def check(store):
        await send(store, 1, [each for letters in LETTERS.values() for each in letters])
        kinds = KindList()
        await kinds.read(store)
        assert kinds.kinds == [KIND]  # which has no state
        mail = WaitingMail(KIND, NOW_MS, OVERDUE_MS)
        await mail.read(store)
        assert (mail.counts, mail.lower_bounds) == ({status: len(each) for status, each in LETTERS.items()}, [])
        assert {status: await mail.first_letters(store, status, 20) for status in LETTERS} == LETTERS
        if sort == "memory":
            return

        # A flood of delayed letters hides no held one, and no reading lists all letters.
        monkeypatch.setattr(waiting_mail, "COUNTED_MAX", 100)
        monkeypatch.setattr(store, "letters", None)
        await send(store, 2, [letter(f"a{number}", NOW_MS + 5, NOW_MS + 5) for number in range(150)])
        await send(store, 3, [letter(f"b{number}", NOW_MS - 5) for number in range(150)])
        mail = WaitingMail(KIND, NOW_MS, OVERDUE_MS)
        await mail.read(store)
        assert (mail.counts[DELAYED], mail.counts[QUEUED], mail.counts[OVERDUE], mail.counts[HELD]) == (100, 100, 2, 1)
        assert mail.lower_bounds == [QUEUED, DELAYED, HELD]

    async def main():
        place = new_database() if sort == "postgresql" else str(tmp_path / "hooks.db")
        store = MemoryStore() if sort == "memory" else open_store(place)
        try:
            await check(store)
        finally:
            await store.close()

    asyncio.run(main())
