"""Both mailboxes, in the cases that tests/property/test_mailbox_property.py does not generate."""

import gc
import weakref
from typing import Any

import pytest

from tests import reference as plain
from zmqcluster import _core
from zmqcluster.errors import ConfigError, MailboxFull


@pytest.fixture(params=[_core.Mailbox, plain.Mailbox], ids=["core", "reference"])
def mailbox_type(request: pytest.FixtureRequest) -> Any:
    return request.param


def filled(mailbox: Any, *messages: object) -> Any:
    for message in messages:
        mailbox.put(message)
    return mailbox


def test_put_and_take_alternately_then_the_order_is_kept(mailbox_type: Any) -> None:
    mailbox, taken = mailbox_type(), []
    for number in range(0, 900, 3):
        filled(mailbox, number, number + 1, number + 2)
        taken += [mailbox.take(), mailbox.take()]
    while len(mailbox):
        taken.append(mailbox.take())
    assert taken == list(range(900))


def test_take_match_of_a_type_takes_the_first_of_it(mailbox_type: Any) -> None:
    mailbox = filled(mailbox_type(), 1, "a", 2.0, "b", True)
    assert mailbox.take_match(str) == "a"
    assert mailbox.take_match(bool) is True
    assert list(mailbox) == [1, 2.0, "b"]


def test_take_match_when_the_predicate_returns_a_true_value_then_it_matches(mailbox_type: Any) -> None:
    assert filled(mailbox_type(), [], [1]).take_match(lambda message: message) == [1]


def test_take_match_when_the_predicate_raises_then_the_mailbox_is_unchanged(mailbox_type: Any) -> None:
    mailbox = filled(mailbox_type(), 1, 0, 3)
    with pytest.raises(ZeroDivisionError):
        mailbox.take_match(lambda number: 1 // number == 5)
    assert list(mailbox) == [1, 0, 3]


def test_take_match_in_a_long_mailbox_then_the_others_keep_their_order(mailbox_type: Any) -> None:
    mailbox = filled(mailbox_type(), *range(5000))
    assert [mailbox.take_match(lambda n, wanted=wanted: n == wanted) for wanted in (4999, 0, 2500)] == [4999, 0, 2500]
    assert list(mailbox) == [number for number in range(5000) if number not in (4999, 0, 2500)]


def test_full_mailbox_with_refuse_then_mailbox_full(mailbox_type: Any) -> None:
    mailbox = filled(mailbox_type(1, "refuse"), 1)
    with pytest.raises(MailboxFull) as caught:
        mailbox.put(2)
    assert caught.value.args == (None, 1)
    assert list(mailbox) == [1]


@pytest.mark.parametrize(
    ("bound", "policy"), [(0, "drop_new"), (-1, "drop_new"), (1.5, "drop_new"), (True, "drop_new"), (1, "drop")]
)
def test_invalid_bound_or_policy_then_config_error(mailbox_type: Any, bound: Any, policy: str) -> None:
    with pytest.raises(ConfigError):
        mailbox_type(bound, policy)


class Message:
    """Supports weak references."""


def test_messages_taken_dropped_or_cleared_then_freed(mailbox_type: Any) -> None:
    messages = [Message() for _ in range(5)]
    seen = [weakref.ref(message) for message in messages]
    mailbox = filled(mailbox_type(bound=3, policy="drop_old"), *messages)
    del messages
    mailbox.take_match(lambda message: message is seen[3]())
    mailbox.take()
    mailbox.clear()
    gc.collect()
    assert [each() for each in seen] == [None] * 5


def test_mailbox_in_a_reference_cycle_then_freed(mailbox_type: Any) -> None:
    message = Message()
    seen = weakref.ref(message)
    message.mailbox = mailbox_type()  # type: ignore[attr-defined]
    message.mailbox.put(message)  # type: ignore[attr-defined]
    del message
    gc.collect()
    assert seen() is None
