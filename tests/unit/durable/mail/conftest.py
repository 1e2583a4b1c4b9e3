"""The delivery of letters on the node under test."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

import zmqcluster as zc
from tests.unit.durable.mail.post_office import Account, PostOffice
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.state.state_writer import current_writer


@pytest.fixture
async def office(store: SlowStore) -> AsyncIterator[PostOffice]:
    Account.behaviour.clear()
    Account.runs.clear()
    office = PostOffice(store)
    yield office
    office.close()
    for state in current_writer().awake():
        zc.exit(state.pid, zc.Kill())
