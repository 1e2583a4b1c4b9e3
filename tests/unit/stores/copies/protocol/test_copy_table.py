"""Rows of one node: alarms, tombstones, and answers that fit into a message."""

from zmqcluster.network.protocol.replication.hybrid_clock import COUNT_BITS
from zmqcluster.stores.copies.protocol.copy_table import TOMBSTONE_MS, CopyTable
from zmqcluster.stores.copies.protocol.revisions import begin_history, time_of
from zmqcluster.stores.copies.protocol.rows import REVISION, ROWS_MAX, STATE_BYTES_MAX, Change, Row


def change(name: str, at_ms: int, state: bytes | None = b"s", wake_ms: int | None = None, writer: str = "w") -> Change:
    return ("donors", name, at_ms << COUNT_BITS, writer, 1, state, wake_ms, begin_history(1))


def write(table: CopyTable, each: Change) -> Row | None:
    (is_accepted,), rows = table.write([each])
    assert len(rows) == is_accepted
    return rows[0] if is_accepted else None


def written(table: CopyTable, each: Change) -> Row:
    row = write(table, each)
    assert row is not None
    return row


def due(table: CopyTable, kind: str, until_ms: int) -> list[str]:
    return [name for _, name in table.due(kind, until_ms, (0, ""))]


def test_alarm_is_due_until_it_is_moved_cancelled_or_its_server_is_forgotten() -> None:
    table = CopyTable()
    for number, name in enumerate(("c", "b", "a", "later")):
        write(table, change(name, 1, wake_ms=100 + number))
    assert due(table, "donors", 102) == ["c", "b", "a"] and due(table, "others", 102) == []
    write(table, change("c", 2, wake_ms=500))
    write(table, change("b", 2))
    write(table, change("a", 2, state=None))
    assert due(table, "donors", 102) == [] and due(table, "donors", 500) == ["later", "c"]


def test_tombstone_is_dropped_after_an_hour_unless_the_server_has_begun_fresh() -> None:
    table = CopyTable()
    for name in ("gone", "back"):
        write(table, change(name, 10))
        write(table, change(name, 20, state=None))
    write(table, change("back", 30))
    assert table.next_drop_ms() == 20 + TOMBSTONE_MS
    table.drop_tombstones(19 + TOMBSTONE_MS)
    assert len(table.rows) == 2
    table.drop_tombstones(20 + TOMBSTONE_MS)
    assert list(table.rows) == [("donors", "back")] and table.next_drop_ms() is None


def test_change_that_is_sent_again_late_is_accepted_and_changes_nothing() -> None:
    table = CopyTable()
    written(table, change("aisha", 1, b"1"))
    last = written(table, change("aisha", 2, b"2"))
    assert write(table, change("aisha", 1, b"1")) is not None
    assert table.rows["donors", "aisha"] == last


def test_server_is_forgotten_though_the_clock_of_its_last_writer_is_ahead() -> None:
    table = CopyTable()
    write(table, change("aisha", 9))
    forgotten = written(table, change("aisha", 5, state=None, writer="tool"))
    assert table.rows["donors", "aisha"] == forgotten
    assert write(table, change("aisha", 10)) is None


def test_history_that_began_later_loses_although_it_was_written_last() -> None:
    table, alone = CopyTable(), CopyTable()
    known = written(table, change("aisha", 5, b"old and long"))
    fresh = written(alone, (*change("aisha", 9, b"new", writer="x")[:-1], begin_history(8 << COUNT_BITS)))
    assert time_of(fresh[REVISION]) > time_of(known[REVISION])
    table.put([fresh])
    alone.put([known])
    assert table.rows == alone.rows == {("donors", "aisha"): known}


def test_answers_have_as_many_rows_as_fit_and_say_where_to_continue() -> None:
    table = CopyTable()
    half = bytes(STATE_BYTES_MAX // 2)
    for name in "abc":
        write(table, change(name, 1, half))
    keys = [("donors", name) for name in ("x", *"abc")]
    count, rows = table.find(keys)
    assert count == 3 and [row[1] for row in rows] == ["a", "b"]
    rows, is_last = table.next_rows("donors", "")
    assert [row[1] for row in rows] == ["a", "b"] and not is_last
    rows, is_last = table.next_rows("donors", "b")
    assert [row[1] for row in rows] == ["c"] and is_last
    write(table, change("c", 2, bytes(2 * STATE_BYTES_MAX)))  # longer than a message is to be: it is sent alone
    assert table.find(keys[3:])[0] == 1 and ROWS_MAX > 1
