"""The messages of the package: a program may save them."""

import copy
import pickle
from typing import Any

import pytest

from zmqcluster import Down, Exit
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid, Ref

PID = Pid("a@10.0.0.1:7100", 1, 2)


@pytest.mark.parametrize("message", [Exit(PID, Shutdown("done")), Down(Ref("a@10.0.0.1:7100", 1, 3), PID, Shutdown())])
def test_copied_and_pickled_messages_are_equal(message: Any) -> None:
    assert [copy.copy(message), copy.deepcopy(message), pickle.loads(pickle.dumps(message))] == [message] * 3
