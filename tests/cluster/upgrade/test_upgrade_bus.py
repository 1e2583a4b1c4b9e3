"""Two programs with a Bus, one of this release and one of the last. Each test runs in both directions."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.support.bus.chat_site import chat_site
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [
    pytest.mark.cluster,
    needs_release,
    pytest.mark.parametrize(("sender", "receiver"), [("old", "new"), ("new", "old")]),
]

Ask = Callable[[str, str], Any]

COUNT = 30


@pytest.fixture(scope="module")
def ask() -> Iterator[Ask]:
    """The tests share the programs, so each has topics of its own."""
    with chat_site([], over_ipc=True) as site:
        for name, python in (("old", OLD), ("new", NEW)):
            site.spawn(name, [python], "tests.support.upgrade.bus_program", name)
            site.ask(name, f"serve {name}")
        assert site.ask("old", "request new 1") == "new"  # they have met
        assert site.ask("new", "request old 1") == "old"
        yield site.ask
        assert site.ask("old", "gaps") == site.ask("new", "gaps") == 0


def test_messages_arrive_in_order(ask: Ask, sender: str, receiver: str) -> None:
    ask(receiver, f"subscribe placed.{sender}.*")
    ask(sender, f"publish placed.{sender}.today {COUNT}")
    assert ask(receiver, f"read placed.{sender}.* {COUNT}") == list(range(COUNT))


def test_later_subscriber_gets_the_retained_values(ask: Ask, sender: str, receiver: str) -> None:
    for topic, number in (("gold", 1), ("gold", 2), ("tin", 10)):
        ask(sender, f"retain last.{sender}.{topic} {number}")
    ask(receiver, f"subscribe last.{sender}.*")
    assert sorted(ask(receiver, f"read last.{sender}.* 2")) == [2, 10]


def test_member_that_leaves_a_queue_hands_over_its_share(ask: Ask, sender: str, receiver: str) -> None:
    topic = f"work.{sender}"
    for member in (sender, receiver):
        ask(member, f"subscribe {topic} {topic}")
    ask(sender, f"publish {topic} {COUNT}")
    read_by_receiver = ask(receiver, f"read {topic} 1")
    ask(receiver, f"leave {topic}")
    read_by_sender = ask(sender, f"read {topic} {COUNT - 1}")
    assert sorted(read_by_receiver + read_by_sender) == list(range(COUNT))


def test_request_gets_the_reply_or_the_error(ask: Ask, sender: str, receiver: str) -> None:
    replies = [ask(sender, f"request {receiver} {number}") for number in (1, 9, 10, -1)]
    assert replies == [receiver, receiver, receiver, "LookupError: no such order"]
