"""Delivery of letters: once, in order, in few commits, and fairly beside calls."""

from __future__ import annotations

import pytest

from tests.unit.otp.durable.mail.post_office import PostOffice


@pytest.mark.parametrize("method", ["credit", "tell"])
async def test_letters_arrive_in_order_and_share_commits(office: PostOffice, method: str) -> None:
    await office.send("a", "b", method, *range(600))
    await office.drain(1)
    assert office.saved("b") == list(range(600))
    assert office.store.commits_count <= 10


async def test_a_refusal_returns_to_the_sender(office: PostOffice) -> None:
    await office.send("a", "b", "refuse", "x")
    await office.drain(1)
    assert office.saved("a", "returned") == [("b", "x", "KeyError('x')")]
