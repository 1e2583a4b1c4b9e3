"""The order in which ``list_children`` lists children, compared with that of ``sorted``."""

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.protocols.cluster_supervisors import A, record, replica
from zmqcluster.cluster.supervisor.protocol.child_listing import list_children
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable

PARTS = st.text("ab\0~\x7fé€\U0001f600", max_size=12)
STARTS = st.lists(PARTS, min_size=1, max_size=3)  # ids of one program have some of these in common


@settings(max_examples=200)
@given(starts=STARTS, ends=st.lists(PARTS, max_size=40, unique=True))
def test_children_are_listed_in_the_order_of_their_ids(starts: list[str], ends: list[str]) -> None:
    table = ReplicatedTable()
    ids = {start + end for start in starts for end in ends} - {""}
    for child_id in ids:
        table.merge(record(child_id, replica(A)), 1)

    assert [child_id for child_id, _, _ in list_children(table.children, {})] == sorted(ids)
