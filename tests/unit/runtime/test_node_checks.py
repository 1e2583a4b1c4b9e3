"""A node refuses arguments of a wrong kind, and to start in a second thread."""

import asyncio
import threading
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.local import Local
from zmqcluster.runtime.node import Node


@pytest.mark.parametrize(
    ("settings", "right"),
    [
        ({"topologies": Local()}, r"a list, such as \[Local\(\)\]"),
        ({"timing": "lan"}, r"such as Timing.lan\(\)"),
        ({"spawn_allow": "shop.jobs"}, "a list of modules"),
        ({"cluster": 5}, "a name"),
        ({"cookie": 5}, "text or bytes, not int"),
    ],
)
def test_argument_of_a_wrong_kind_then_config_error_with_the_right_one(settings: dict[str, Any], right: str) -> None:
    with pytest.raises(ConfigError, match=right):
        Node("a@127.0.0.1:7101", **{"cookie": "secret", **settings})


# --- threads


def error_of_a_node_in_a_thread() -> BaseException | None:
    """Run a node in a new thread; return the error of ``zc.run``, or None."""
    errors: list[BaseException | None] = []

    async def main() -> None:
        zc.self()

    def run() -> None:
        try:
            zc.run(main)
        except zc.UsageError as error:
            errors.append(error)
        else:
            errors.append(None)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    return errors[0]


def test_node_in_a_second_thread_while_one_runs_then_usage_error() -> None:
    async def main() -> BaseException | None:
        return await asyncio.to_thread(error_of_a_node_in_a_thread)

    with pytest.raises(zc.UsageError, match="another thread"):
        raise zc.run(main) or AssertionError("it ran")


def test_nodes_in_several_threads_one_after_the_other_then_all_run() -> None:
    assert [error_of_a_node_in_a_thread() for _ in range(3)] == [None] * 3
