"""Records of children: which of two is valid, and the validation of those that a peer sends."""

from copy import replace
from typing import Any

import pytest

from tests.support.protocols.cluster_supervisors import SPEC, A, B, C, among, process, record, replica
from zmqcluster.cluster.supervisor.protocol.child_record import RUNNING, ReplicatedChildSpec, merge
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenUpdate
from zmqcluster.core import decode, encode
from zmqcluster.errors import ConfigError, DecodeError, RemoteProtocolError
from zmqcluster.ids import Pid


def test_record_is_merged_although_the_class_of_its_name_is_not_imported() -> None:
    """Another node may run the child."""
    encoded = encode(ReplicatedChildSpec("tests:Worker", name="donor")).replace(
        encode("donor"), b"\xc7\x03\x0b\x91\xa1?"
    )
    spec = decode(encoded)
    core = among(B, C)

    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), created_ms=1)]), 5)
    core.on_message(B, ChildrenUpdate(2, [record("x", replica(B), created_ms=9, ended=8, spec=spec)]), 6)

    assert core.table.children["x"].created_ms == 9
    with pytest.raises(DecodeError):
        core.table.children["x"].spec.name  # noqa: B018


@pytest.mark.parametrize(
    "wrong",
    [
        {"owner": Pid("no node", 1, 0)},
        {"spec": None},
        {"spec": replace(SPEC, restart="sometimes")},
        {"spec": replace(SPEC, max_restarts_ms=0)},
    ],
    ids=repr,
)
def test_update_when_a_record_is_invalid_then_it_raises_and_no_record_is_merged(wrong: dict[str, Any]) -> None:
    """Merged, it would crash every replica that has it, when B is lost."""
    core = among(B, C)
    with pytest.raises((RemoteProtocolError, ConfigError)):
        core.on_message(B, ChildrenUpdate(1, [record("x", replica(B)), replace(record("y", replica(B)), **wrong)]), 5)
    assert core.table.children == {}


@pytest.mark.parametrize("failures", [0, 2, 5_000])
def test_merge_prefers_the_owner_s_takeover_to_a_simultaneous_handover(
    failures: int,
) -> None:
    """Both begin the same generation, and one node may have either first."""
    child = record("x", replica(C))
    taken, given = child.taken_over(replica(A), RUNNING, process(A)), child.given_to(replica(A), failures)

    assert merge(taken, given) == merge(given, taken) == taken
    assert merge(given.next_version(RUNNING, process(A)), child.given_to(replica(A), 7)).state == RUNNING
