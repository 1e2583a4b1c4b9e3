"""``dashboard`` without a name takes the first program that answers."""

import pytest

from zmqcluster.errors import ConnectionFailed
from zmqcluster.ids import NodeName
from zmqcluster.tools.commands.dashboard import _first_answer

BLOCKED, HEALTHY = NodeName.parse("blocked@127.0.0.1"), NodeName.parse("healthy@127.0.0.1")


def members_of(target: NodeName) -> list[str]:
    if target == BLOCKED:
        raise ConnectionFailed(target, "no answer")
    return [target]


def test_blocked_program_is_an_error_only_if_no_other_answers() -> None:
    assert _first_answer([BLOCKED, HEALTHY], members_of) == (HEALTHY, [HEALTHY])
    with pytest.raises(ConnectionFailed):
        _first_answer([BLOCKED], members_of)
