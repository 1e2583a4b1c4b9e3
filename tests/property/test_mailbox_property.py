"""Both mailboxes compared with a deque, for random sequences of puts and takes."""

from collections import deque
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests import reference
from zmqcluster import _core
from zmqcluster.errors import MailboxFull

STEPS = st.lists(
    st.tuples(st.just("put"), st.integers(0, 9))
    | st.tuples(st.just("put"), st.integers(0, 9))
    | st.tuples(st.sampled_from(["take", "match", "type", "clear"]), st.integers(0, 9)),
    max_size=60,
)


class Model:
    """The messages that a mailbox should contain, and the result that each step should return."""

    def __init__(self, bound: int | None, policy: str) -> None:
        self.messages: deque[object] = deque()
        self.bound, self.policy = bound, policy

    def put(self, message: object) -> object:
        if self.bound is None or len(self.messages) < self.bound:
            self.messages.append(message)
            return True
        if self.policy == "refuse":
            return "full"
        if self.policy == "drop_old":
            self.messages.popleft()
            self.messages.append(message)
        return False

    def take(self, match: Any) -> object:
        for message in self.messages:
            if match(message):
                self.messages.remove(message)
                return message
        return "nothing"


def result_of(mailbox: Any, step: str, number: int, message: object) -> object:
    try:
        if step == "put":
            return mailbox.put(message)
        if step == "clear":
            return mailbox.clear()
        if step == "take":
            return mailbox.take()
        return mailbox.take_match(str if step == "type" else lambda message: message[0] == number)
    except MailboxFull:
        return "full"
    except LookupError:
        return "nothing"


def expected_result(model: Model, step: str, number: int, message: object) -> object:
    if step == "put":
        return model.put(message)
    if step == "clear":
        return model.messages.clear()
    matches = {"take": lambda _: True, "type": lambda _: False, "match": lambda message: message[0] == number}
    return model.take(matches[step])


@pytest.mark.parametrize("mailbox_type", [_core.Mailbox, reference.Mailbox], ids=["core", "reference"])
@settings(max_examples=200)
@given(steps=STEPS, bound=st.none() | st.integers(1, 8), policy=st.sampled_from(["drop_new", "drop_old", "refuse"]))
def test_mailbox_behaves_like_a_deque(
    mailbox_type: Any, steps: list[tuple[str, int]], bound: int | None, policy: str
) -> None:
    mailbox, model = mailbox_type(bound, policy), Model(bound, policy)
    for position, (step, number) in enumerate(steps):
        message = (number, position)
        assert result_of(mailbox, step, number, message) == expected_result(model, step, number, message)
        assert list(mailbox) == list(model.messages)
        assert len(mailbox) == len(model.messages)
