"""The answers of a node without durable workers to the functions that nodes with workers call on their peers.

A node with workers asks all members, for example which indexes they maintain. A program that has not imported the code
of durable workers hosts none, so its answers are known. Importing that code to find them out would block its event
loop for about half a second.

Rule: each answer is what the real function of that name returns on a node without workers. A test compares them.
"""

from collections.abc import Callable, Mapping
from typing import Any

NOT_HOSTED = 0  # the presence of a worker whose kind this node does not run


def _presence(keys: list[tuple[str, str]]) -> list[int]:
    return [NOT_HOSTED] * len(keys)


WITHOUT_WORKERS: Mapping[str, Callable[..., Any]] = {
    "zmqcluster.indexes:count": lambda *_: None,
    "zmqcluster.indexes:declared": lambda *_: None,
    "zmqcluster.indexes:read": lambda *_: None,
    "zmqcluster.indexes:rewrite": lambda *_: None,
    "zmqcluster.jobs:page": lambda *_: None,
    "zmqcluster.letters:pause_inbox": lambda *_: None,
    "zmqcluster.workers:announce_forget": lambda *_: None,
    "zmqcluster.workers:call_job": lambda *_: [],
    "zmqcluster.workers:logs_of": lambda *_: None,
    "zmqcluster.workers:presence": _presence,
    "zmqcluster.workers:runs_limit": lambda *_: False,
    "zmqcluster.workers:start_for_call": lambda *_: (None, None),
    "zmqcluster.workers:start_for_client": lambda *_: (None, None),
}
