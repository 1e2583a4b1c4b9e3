"""Bugs to plant into durable servers, some of which were in a draft. The checks must find each."""

from __future__ import annotations

import math
from typing import Any

import pytest

from zmqcluster.durable.cleanup.sweeper import Sweeper
from zmqcluster.durable.commit.staleness import Staleness
from zmqcluster.durable.server.server_state import ServerState
from zmqcluster.durable.workers.send_queue import WorkerRoute
from zmqcluster.stores.copies.protocol.copy_membership import CopyMembership
from zmqcluster.stores.copies.protocol.copy_quorum import CopyQuorum
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change


def reply_before_commit(patch: pytest.MonkeyPatch) -> None:
    settle = ServerState.settle

    def reply_at_once(state: ServerState, server: Any, call: Any, reply: Any) -> bool:
        return settle(state, server, None, None)

    patch.setattr(ServerState, "settle", reply_at_once)


def save_without_condition(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(MemoryStore, "_accepts", lambda store, change: True)


def take_row_at_load(patch: pytest.MonkeyPatch) -> None:
    """A copy writes the row when it starts, so that others cannot, as fencing tokens are mostly shown."""
    begin = ServerState.begin

    def begin_and_take(state: ServerState, server: Any) -> None:
        begin(state, server)
        state.start_from(state.last_change(Change).loaded, b"")
        state.take_state(server)

    patch.setattr(ServerState, "begin", begin_and_take)


def no_check(patch: pytest.MonkeyPatch) -> None:
    """Nobody asks whether a later copy has overtaken the servers of a node."""

    async def check(sweeper: Sweeper) -> None:
        pass

    patch.setattr(Sweeper, "run", check)


def no_check_before_reads(patch: pytest.MonkeyPatch) -> None:
    """A copy answers from its state until the periodic check, whatever has happened to its node."""
    patch.setattr(Staleness, "doubt", lambda staleness: setattr(staleness._queue, "awake_until_s", math.inf))


def cast_is_not_sent_again(patch: pytest.MonkeyPatch) -> None:
    """The sender forgets a cast when it has left, so one that meets the end of its worker is lost."""

    def forget(route: WorkerRoute, letter: Any, pid: Any, receipt: Any) -> None:
        receipt.add_done_callback(lambda _: receipt.exception())
        route._count(letter, -1)

    patch.setattr(WorkerRoute, "_track", forget)


def no_quorum(patch: pytest.MonkeyPatch) -> None:
    """Each side of a partition uses its copies at once, and the later change wins."""
    patch.setattr(CopyQuorum, "review", lambda quorum, now_ms: None)


def no_terms(patch: pytest.MonkeyPatch) -> None:
    """A minority waits, but the later change wins when it has given the others up."""
    patch.setattr(CopyMembership, "term_of", lambda membership, node: 0)


def pause_is_not_noticed(patch: pytest.MonkeyPatch) -> None:
    """One of two nodes wakes, and takes the other one for lost."""
    patch.setattr(CopyQuorum, "on_pause", lambda quorum: None)


def default_for_unreachable_state(patch: pytest.MonkeyPatch) -> None:
    """A worker begins with its defaults if both holders of its state are cut off."""
    patch.setattr(CopyMembership, "losses", lambda membership: [])
