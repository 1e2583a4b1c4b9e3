"""Terms that two nodes agree on."""

import pytest

from tests.support.protocols.sessions import A
from zmqcluster.network.protocol.session import handshake
from zmqcluster.network.protocol.session.handshake import NodeDescription, common_version


@pytest.mark.parametrize(
    ("ours", "theirs", "common"),
    [((1, 1), (1, 1), 1), ((1, 3), (2, 5), 3), ((4, 6), (1, 4), 4), ((1, 1), (2, 2), None), ((3, 4), (1, 2), None)],
)
def test_common_version_then_the_highest_in_both_ranges(
    ours: tuple[int, int], theirs: tuple[int, int], common: int | None
) -> None:
    assert common_version(ours, theirs) == common
    assert common_version(theirs, ours) == common


def test_node_description_then_its_default_versions_are_those_of_this_package() -> None:
    assert NodeDescription(A, 1, "c").versions == (handshake.VERSION_MIN, handshake.VERSION_MAX)
