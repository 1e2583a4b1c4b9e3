"""Bugs to plant into refusals and idempotency keys. The campaigns of the bank and of jobs must find each."""

from __future__ import annotations

from typing import Any

import pytest

from zmqcluster.durable.once import once
from zmqcluster.durable.once.call_fingerprints import checksum_of
from zmqcluster.durable.server import server_state
from zmqcluster.durable.workers import call
from zmqcluster.errors import KeyReused


def refusal_keeps_its_change(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(server_state, "roll_back", lambda state, server: None)


def other_arguments_get_the_first_reply(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(once, "_check_reply", lambda *_: None)


def arguments_are_compared_as_written(patch: pytest.MonkeyPatch) -> None:
    def hashes_of(cls: type, method: str, *written: Any) -> tuple[int, int]:
        checksum = checksum_of(*written)
        return checksum, checksum >> 1

    patch.setattr(once, "hashes_of", hashes_of)


def step_that_runs_again_gets_the_error(patch: pytest.MonkeyPatch) -> None:
    async def key_after_reuse(_: object, error: KeyReused) -> None:
        raise error

    patch.setattr(call, "key_after_reuse", key_after_reuse)
