"""Each contract test for rows and mail bites: it fails on the store in memory with a planted bug."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.unit.stores import test_stores
from zmqcluster.stores import memory
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.row_store import InboxRange, Letter, Page, RowChange, RowRange, Stage, StoredRow
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import RowStoreContract, ServerRowStoreContract

HANGS_S = 0.1
BUGS = {  # and the test that finds each
    "drops the mail": "state_rows_and_mail_are_committed_together",
    "writes the rows of a refused change": "stale_change_writes_nothing",
    "applies a repeated batch twice": "repeated_change_is_accepted_and_not_applied_again",
    "checks the letters of a repeated change": "repeated_change_is_accepted_and_not_applied_again",
    "knows only the last number": "late_change_does_not_undo_a_later_one",
    "counts numbers for all writers": "numbers_count_for_each_writer_and_key",
    "checks the batch first": "first_of_two_writers_in_a_batch_counts",
    "does not check consumed letters": "change_is_refused_unless_each_consumed_letter_exists",
    "deletes letters in a later transaction": "letter_is_consumed_or_dropped_but_never_both",
    "deletes letters in an earlier transaction": "stale_change_writes_nothing",
    "checks, then writes": "one_of_two_concurrent_instances_writes_its_rows",
    "keeps the old letter": "sent_letter_replaces_one_with_its_id",
    "deletes ranges last": "ranges_are_deleted_before_rows_are_written",
    "forgets mail": "mail_survives_when_its_servers_are_forgotten",
    "includes the end": "ranges_are_read_in_the_order_of_bytes",
    "has one life": "servers_lives_and_collections_have_their_own_rows",
    "has pages of any size": "page_ends_with_the_item_that_makes_it_too_large",
    "removes a life at once": "rows_of_a_life_are_listed_and_removed_in_steps",
    "takes the empty name for none": "lives_lists_each_life_with_rows_once",
    "delivers early": "due_letters_are_read_by_id",
    "skips after the limit": "letters_of_skipped_senders_take_no_place_in_a_page",
    "counts delayed letters": "inboxes_counts_the_due_letters_of_a_kind",
    "hides parked letters": "letters_lists_also_delayed_and_parked_ones",
    "replaces by id": "letter_is_replaced_only_if_it_is_unchanged",
    "hangs in a listing": "rows_and_mail_are_written_during_a_listing",
    "ignores the old stage": "stage_changes_only_from_the_expected_one",
}

SERVER_BUGS = {
    "commits the state first": "interrupted_change_is_committed_as_a_whole_or_not_at_all",
    "numbers each attempt": "retry_after_a_lost_answer_sends_no_letter_twice",
}


class PlantedStore(MemoryStore):
    """The store in memory, but for ``bug``."""

    def __init__(self, bug: str) -> None:
        super().__init__()
        self.bug = bug
        self.lock = asyncio.Lock() if bug == "hangs in a listing" else nullcontext()
        self.accepted: list[Change] = []
        self.undeleted: list[tuple[Key, bytes]] = []

    async def save(self, changes: list[Change]) -> list[bool]:
        if self.bug in ("checks the batch first", "checks, then writes"):
            self.accepted += [change for change in changes if self._accepts(change)]
        async with self.lock:
            answers = await super().save(changes)
        while self.undeleted:
            await asyncio.sleep(0)
            self.delete_letter(*self.undeleted.pop())
        return answers

    def delete_letter(self, key: Key, letter_id: bytes) -> None:
        if self.mail_table.get(key, letter_id):
            self.mail_table.write(key, [letter_id], [])

    def _accepts(self, change: Change) -> bool:
        return change in self.accepted or super()._accepts(change)

    def _save(self, change: Change) -> bool:
        if change.state is None and self.bug == "forgets mail":
            self.mail_table = memory.MailTable()
        if not isinstance(change, RowChange):
            return super()._save(change)
        key, rows = change.key, change.rows
        present = [each for each in rows.consumed if self.mail_table.get(key, each)]
        match self.bug:
            case "drops the mail":
                rows = rows._replace(sent=())
            case "writes the rows of a refused change":
                self.row_table.write(key, rows)
            case "checks the letters of a repeated change" if present != list(rows.consumed):
                return False
            case "does not check consumed letters":
                rows = rows._replace(consumed=present)
            case "deletes letters in a later transaction" if present == list(rows.consumed):
                self.undeleted += [(key, each) for each in present]
                rows = rows._replace(consumed=())
            case "deletes letters in an earlier transaction":
                self.mail_table.write(key, present, [])
                rows = rows._replace(consumed=())
            case "keeps the old letter":
                rows = rows._replace(sent=[each for each in rows.sent if not self.mail_table.get(each.to, each.id)])
            case "has one life":
                rows = rows._replace(life=1)
        is_accepted = super()._save(RowChange.of(change, rows))
        if self.bug == "deletes ranges last":
            self.row_table.write(key, rows._replace(written=()))
        return is_accepted

    def _is_repeated(self, change: RowChange) -> bool:
        writer, number = self._numbers.get(change.key, ("", 0))
        wrong = {
            "applies a repeated batch twice": False,
            "knows only the last number": (writer, number) == (change.writer, change.rows.number),
            "counts numbers for all writers": change.rows.number <= number,
        }
        return wrong.get(self.bug, super()._is_repeated(change))

    async def change_stage(self, old: Stage, new: Stage) -> Stage:
        return await super().change_stage(self.present_stage if self.bug == "ignores the old stage" else old, new)

    async def read_rows(self, ranges: list[RowRange]) -> list[Page[tuple[bytes, bytes]]]:
        if self.bug == "includes the end":
            ranges = [each._replace(end=each.end + b"\0") for each in ranges]
        return await super().read_rows(
            [each._replace(life=1) if self.bug == "has one life" else each for each in ranges]
        )

    async def rows_of(self, key: Key, life: int) -> AsyncIterator[StoredRow]:
        async with self.lock:
            async for row in super().rows_of(key, life):
                yield row

    def lives(self, kind: str, name: str | None = None) -> Any:
        return super().lives(kind, (name or None) if self.bug == "takes the empty name for none" else name)

    async def remove_life(self, key: Key, life: int, count_max: int, loaded: int | None = None) -> int:
        return await super().remove_life(key, life, 2**31 if self.bug == "removes a life at once" else count_max)

    async def read_mail(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        if self.bug == "delivers early":
            ranges = [each._replace(until_ms=each.until_ms + 1) for each in ranges]
        if self.bug != "skips after the limit":
            return await super().read_mail(ranges)
        pages = await super().read_mail([each._replace(skipped=()) for each in ranges])
        return [
            Page([letter for letter in page.items if letter.sender not in wanted.skipped], page.may_have_more)
            for wanted, page in zip(ranges, pages, strict=True)
        ]

    def inboxes(self, kind: str, until_ms: int) -> Any:
        return super().inboxes(kind, 2**62 if self.bug == "counts delayed letters" else until_ms)

    async def letters(self, kind: str | None = None, name: str | None = None) -> AsyncIterator[Letter]:
        async for letter in super().letters(kind, name):
            if letter.due_ms is not None or self.bug != "hides parked letters":
                yield letter

    async def replace_letter(self, old: Letter, new: Letter | None) -> bool:
        if self.bug == "replaces by id":
            old = self.mail_table.get(old.to, old.id) or old
        return await super().replace_letter(old, new)


class TestStoreWithoutBug(RowStoreContract):
    bug = ""

    def create_database(self, folder: Path) -> PlantedStore:
        return PlantedStore(self.bug)

    def open_store(self, database: PlantedStore) -> PlantedStore:
        return database


class PlantedPostgresStore(PostgresStore):
    bug = ""
    saves_count = 0

    async def save(self, changes: list[Any]) -> Any:
        self.saves_count += 1
        if self.bug == "commits the state first":
            await super().save([Change._make(each) for each in changes])
        else:
            changes = [RowChange.of(each, each.rows._replace(number=self.saves_count)) for each in changes]
        return await super().save(changes)


class PlantedPostgresContract(ServerRowStoreContract):
    bug = ""
    create_database = test_stores.TestPostgresStore.create_database
    open_store = test_stores.TestPostgresStore.open_store
    server_address = test_stores.TestPostgresStore.server_address

    def open_store_at(self, database: str, host: str, port: int) -> PostgresStore:
        store = PlantedPostgresStore(f"postgresql://test@{host}:{port}/{conninfo_to_dict(database)['dbname']}")
        store.bug = self.bug
        return store


@pytest.mark.parametrize(("bug", "test"), (BUGS | SERVER_BUGS).items(), ids=[*BUGS, *SERVER_BUGS])
@pytest.mark.always
def test_rule_bites_on_planted_bug(bug: str, test: str, monkeypatch: pytest.MonkeyPatch) -> None:
    contract: Any = TestStoreWithoutBug() if bug in BUGS else PlantedPostgresContract()
    contract.bug = bug
    failure: type[Exception] = AssertionError
    if bug == "hangs in a listing":
        contract.timeout_s, failure = HANGS_S, TimeoutError
    if bug == "has pages of any size":
        monkeypatch.setattr(memory, "PAGE_BYTES_MAX", 2**40)
    with pytest.raises(failure):
        getattr(contract, f"test_{test}")()


def test_each_rule_has_a_planted_bug() -> None:
    rules = {name.removeprefix("test_") for name in dir(ServerRowStoreContract) if name.startswith("test_")}
    assert rules == {*BUGS.values(), *SERVER_BUGS.values()}
