"""Change streams and their copies."""

from tests.support.protocols.name_replicas import A, pid
from zmqcluster.network.protocol.replication.change_stream import FLUSH_CHANGES_MAX, ChangeStream
from zmqcluster.network.protocol.replication.entries import Entry
from zmqcluster.network.protocol.replication.parts import PART_ENTRIES_MAX
from zmqcluster.network.protocol.replication.replication_messages import StreamDelta, StreamSnapshot
from zmqcluster.network.protocol.replication.stream_copy import AHEAD_CHANGES_MAX, StreamCopy


def test_copy_when_too_many_deltas_wait_then_the_number_kept_is_bounded() -> None:
    copy = StreamCopy(pid(A, 0))

    for number in range(AHEAD_CHANGES_MAX + 10):
        assert copy.apply(StreamDelta(copy.pid, number + 2, [("k",)])) is None

    assert len(copy._ahead) == AHEAD_CHANGES_MAX


def test_snapshot_keeps_its_entries_while_the_stream_changes() -> None:
    stream, copy = ChangeStream(pid(A, 0)), StreamCopy(pid(A, 0))
    for number in range(2 * PART_ENTRIES_MAX + 1):
        stream.put((f"k{number}", pid(A, 1), None, number, 0))
    before = dict(stream.entries.by_key)

    parts = stream.snapshot()
    for number, part in enumerate(parts):
        copy.install(part)
        stream.drop(f"k{number}")

    assert (part.part, part.parts) == (2, 3)
    assert copy.entries.by_key == before
    for delta in stream.since(copy.sequence) or ():
        copy.apply(delta)
    assert copy.entries.by_key == stream.entries.by_key


def test_unsent_returns_many_changes_in_bounded_batches_in_sequence() -> None:
    stream = ChangeStream(pid(A, 0))
    keys = [f"k{number}" for number in range(2 * FLUSH_CHANGES_MAX + 1)]
    for number, key in enumerate(keys):
        stream.put((key, pid(A, 1), None, number, 0))

    calls = [stream.unsent() for _ in range(4)]

    assert [sum(len(delta.changes) for delta in deltas) for deltas in calls] == [FLUSH_CHANGES_MAX] * 2 + [1, 0]
    deltas = [delta for deltas in calls for delta in deltas]
    numbered = [(delta.first + index, key) for delta in deltas for index, (key, *_) in enumerate(delta.changes)]
    assert numbered == [*enumerate(keys, 1)]


def test_checksum_when_equal_entries_were_written_in_another_order_then_equal() -> None:
    one, other = ChangeStream(pid(A, 0)), ChangeStream(pid(A, 0))
    entries: list[Entry] = [(f"k{number}", pid(A, 1), None, number, 0) for number in range(5)]

    for entry in entries:
        one.put(entry)
    other.put(("gone", pid(A, 1), None, 9, 0))
    for entry in reversed(entries):
        other.put(entry)
    other.drop("gone")

    assert one.digest().checksum == other.digest().checksum != ChangeStream(pid(A, 0)).digest().checksum


def test_copy_when_a_delta_is_missing_then_it_counts_the_missing_changes() -> None:
    copy = StreamCopy(pid(A, 0))
    copy.install(StreamSnapshot(copy.pid, 3, 0, 1, []))
    assert copy.missing_count == 0

    copy.apply(StreamDelta(copy.pid, 6, [("k",), ("l",)]))
    assert copy.missing_count == 4

    copy.apply(StreamDelta(copy.pid, 4, [("i",), ("j",)]))
    assert copy.missing_count == 0
