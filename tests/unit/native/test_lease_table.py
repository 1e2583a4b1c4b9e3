"""The lease table: which heartbeats renew a lease, and when the OS process has to end."""

import pytest

from zmqcluster.native.lease_table import ACK_PREFIX_BYTES, LeaseTable

LEASE_MS = 5_000
A, B, C = (letter * ACK_PREFIX_BYTES for letter in (b"a", b"b", b"c"))
ALL, A_AND_B = 0b111, 0b011


def new_table(*voters: bytes, majority: int = 2, lenders: tuple[int, ...] = (ALL,)) -> LeaseTable:
    """A lease that all ``voters`` renewed at 1,000 ms."""
    table = LeaseTable()
    table.renew_while_blocked(60_000)
    table.put("x", LEASE_MS, majority, [(acks, 1_000) for acks in voters], True)
    table.set_lenders("x", lenders)
    return table


def ack(prefix: bytes, number: int) -> bytes:
    return prefix + number.to_bytes(8, "big")


def test_a_lease_ends_when_no_majority_renews_it_any_more() -> None:
    table = new_table(A, B, C)
    assert table.deadline_ms() == 6_000
    for number in (1, 2):
        table.note_heartbeat(number, number * 2_000, 500)
    table.note_ack(ack(A, 2))
    assert table.deadline_ms() == 6_000
    table.note_ack(ack(B, 1))
    assert table.deadline_ms() == 7_000
    assert table.renewed_ms("x") == [4_000, 2_000, 1_000]


def test_only_voters_that_granted_the_names_count() -> None:
    table = new_table(A, B, C, lenders=(ALL, A_AND_B))
    table.note_heartbeat(1, 2_000, 500)
    for voter in (B, C):
        table.note_ack(ack(voter, 1))
    assert table.deadline_ms() == 6_000
    table.set_lenders("x", [ALL])
    assert table.deadline_ms() == 7_000
    table.set_lenders("x", [])
    assert table.deadline_ms() == 0


def test_the_voter_of_this_node_needs_no_ack() -> None:
    table = new_table(b"", B, C)
    table.note_heartbeat(1, 2_000, 500)
    assert table.deadline_ms() == 6_000
    table.note_ack(ack(B, 1))
    assert table.deadline_ms() == 7_000


def test_heartbeats_of_a_loop_that_hangs_renew_nothing() -> None:
    table = new_table(b"", majority=1, lenders=(1,))
    table.note_heartbeat(1, 59_000, 59_999)
    assert table.deadline_ms() == 64_000
    table.note_heartbeat(2, 60_000, 60_000)
    assert table.deadline_ms() == 64_000


@pytest.mark.parametrize(
    "frame", [ack(C, 1), ack(A, 2), ack(A, 1)[:-1], b""], ids=["other", "future", "short", "empty"]
)
def test_other_acks_are_ignored(frame: bytes) -> None:
    table = new_table(A, majority=1, lenders=(1,))
    table.note_heartbeat(1, 2_000, 500)
    table.note_ack(frame)
    assert table.deadline_ms() == 6_000


def test_an_ack_of_a_heartbeat_that_is_forgotten_is_ignored() -> None:
    table = new_table(A, majority=1, lenders=(1,))
    for number in range(1, 70):
        table.note_heartbeat(number, 2_000 + number, 500)
    table.note_ack(ack(A, 5))
    assert table.deadline_ms() == 6_000
    table.note_ack(ack(A, 6))
    assert table.deadline_ms() == 7_006


def test_what_the_loop_tells_again_keeps_the_acks_of_the_same_lease_only() -> None:
    table = new_table(A, majority=1, lenders=(1,))
    table.note_heartbeat(1, 2_000, 500)
    table.note_ack(ack(A, 1))
    table.put("x", LEASE_MS, 1, [(A, 1_500)], True)
    assert table.deadline_ms() == 7_000
    table.put("x", LEASE_MS, 1, [(B, 1_500)], True)
    assert table.deadline_ms() == 6_500


def test_the_first_lease_that_ends_counts_unless_it_does_not_end_the_process() -> None:
    table = new_table(A, majority=1, lenders=(1,))
    table.put("y", 1_000, 1, [(A, 1_000)], True)
    table.set_lenders("y", [1])
    assert table.deadline_ms() == 2_000
    table.put("y", 1_000, 1, [(A, 1_000)], False)
    assert table.deadline_ms() == 6_000
    table.remove("x")
    table.remove("x")
    assert (table.deadline_ms(), table.renewed_ms("x")) == (0, [])


def test_of_more_sets_of_lenders_than_fit_only_the_voters_in_all_of_them_count() -> None:
    table = LeaseTable()
    table.put("x", LEASE_MS, 1, [(A, 1_000), *[(B, 2_000)] * 9], True)
    table.set_lenders("x", [bits << 1 | 1 for bits in range(400)])
    assert table.deadline_ms() == 6_000


def test_bad_voters_are_refused() -> None:
    table = LeaseTable()
    with pytest.raises(ValueError, match="an ack begins with 17 bytes"):
        table.put("x", LEASE_MS, 1, [(b"short", 0)], True)
    with pytest.raises(ValueError, match="at most 64 voters"):
        table.put("x", LEASE_MS, 1, [(A, 0)] * 65, True)
    assert table.deadline_ms() == 0
