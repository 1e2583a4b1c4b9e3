"""Acknowledgement of updates, and the messages of large ones."""

from tests.support.protocols.cluster_supervisors import A, B, record, replica
from zmqcluster.cluster.supervisor.protocol.child_updates import (
    UPDATE_CHILDREN_MAX,
    LargeUpdate,
    UnsentMessages,
    UpdateSender,
    updates_to,
)
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenUpdate, Members


def test_resent_record_is_not_known_after_its_first_acknowledgement() -> None:
    updates = UpdateSender()
    x, y = record("x", replica(A)), record("y", replica(A))
    for each in (x, y, x):
        updates.add(each)
        updates.flush((B,))

    updates.on_acknowledged(2)

    assert (updates.is_known("x"), updates.is_known("y")) == (False, True)


def test_large_update_builds_each_message_when_it_is_sent() -> None:
    records = [record(f"x{number}", replica(A)) for number in range(UPDATE_CHILDREN_MAX + 1)]

    (effect,) = updates_to(B, records, number=7)
    assert type(effect.message) is LargeUpdate

    first, last = effect.message.next_part(), effect.message.next_part()
    assert ([*first.children, *last.children], not effect.message) == (records, True)
    assert (first.number, last.number) == (0, 7)  # only the last one is to be acknowledged


def test_updates_overtake_a_copy_of_the_table_but_no_change_of_the_members() -> None:
    copy = LargeUpdate(0, [record(f"x{number}", replica(A)) for number in range(3 * UPDATE_CHILDREN_MAX)])
    both, alone = Members((replica(A), replica(B))), Members((replica(A),))
    y, z = record("y", replica(A)), record("z", replica(A))
    unsent = UnsentMessages(copy, ReplicatedTable(), both)

    for message in (both, ChildrenUpdate(1, [y]), ChildrenUpdate(2, [y]), alone, ChildrenUpdate(3, [z])):
        unsent.append(message)

    first, *parts, report, change, last = unsent
    assert (first, report, change, last) == (ChildrenUpdate(2, [y]), both, alone, ChildrenUpdate(3, [z]))
    assert [each for part in parts for each in part.children] == copy.children
