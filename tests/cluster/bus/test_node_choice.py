"""The table of how a Bus gets its node: each host, each kind of Bus, and both orders of starting.

Every cell works, except for those of ``is_refused``, which 0.6.0 and 0.7.0 refuse too. To see the table of a release,
run tests/support/bus/node_choice_program.py with the Python of that release.
"""

import json
import os
import subprocess
import sys

import pytest

from tests.support.bus import node_choice_program
from tests.support.bus.node_choice_program import HOSTS, KINDS, ORDERS

pytestmark = pytest.mark.cluster

NEEDS_CALLERS_THREAD = ("run", "running", "running_after_its_loops", "running_after_loops_of_another_bus", "client")
REFUSAL = "UsageError: a node runs in another thread of this process"
SECOND_NODE = "starts a second node in this program, because it has the arguments name="
REOPENED = "starts again without its services"


def is_refused(host, kind, order):
    """A blocking Bus that is already open has the one thread of all nodes."""
    if kind.startswith("AsyncBus") or host not in NEEDS_CALLERS_THREAD:
        return False
    if host == "run":  # its block ends before zc.run
        return order == "Bus first" and "block" not in kind
    return order == "Bus first" or host == "running_after_its_loops"


def expected_warnings(host, kind, order):
    is_async = kind.startswith("AsyncBus")
    starts_in_node = host == "run" or (host.startswith("running") and is_async and order == "host first")
    outlives_loop = host in ("repeated_asyncio_run", "run", "async_to_sync_in_main_thread") and order == "Bus first"
    return {
        SECOND_NODE: "settings" in kind and starts_in_node,
        REOPENED: is_async and "block" not in kind and outlives_loop,
    }


@pytest.mark.parametrize("host", HOSTS)
def test_each_kind_of_bus_works_or_is_refused_with_advice(host, tmp_path):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ZMQCLUSTER_", "XDG_"))}
    environment.update(HOME=str(tmp_path), ZMQCLUSTER_RUN_DIR=str(tmp_path / "run"))
    command = [sys.executable, node_choice_program.__file__, host]
    outcomes = json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)
    assert len(outcomes) == len(KINDS) * len(ORDERS)
    for cell, outcome in outcomes.items():
        check_outcome(cell, outcome["error"], outcome["warnings"])


def check_outcome(cell, error, warnings):
    if is_refused(*cell.split(", ")):
        assert str(error).startswith(REFUSAL), cell
        return
    assert error is None, cell
    expected = expected_warnings(*cell.split(", "))
    assert {text: any(text in each for each in warnings) for text in expected} == expected, cell
    assert all(any(text in each for text in expected) for each in warnings), cell
