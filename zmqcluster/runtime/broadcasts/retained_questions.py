"""Questions for retained values: how the subscriptions of this node ask one peer for them.

    RetainedWanted, Mark ──> the peer sends its values ──> the mark is reached ──> the next question

Invariant: one question is open at a time, because its answer may exceed the peer's bound: see ``Link.send_retained``.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from zmqcluster.core import PeerConnection, encode
from zmqcluster.runtime.broadcasts.marks import Marks
from zmqcluster.runtime.broadcasts.protocol.notices import ValuesWanted


class WaitingQuestion(NamedTuple):
    wanted: ValuesWanted
    on_answered: Callable[[], None]


class RetainedQuestions:
    """The questions of one session."""

    def __init__(self, connection: PeerConnection, marks: Marks) -> None:
        self.scopes: set[str] = set()  # in which the peer has retained values
        self._connection = connection
        self._marks = marks
        self._waiting: OrderedDict[tuple[int, str], WaitingQuestion] = OrderedDict()  # by subscription and topic
        self._is_asking = False

    def ask(self, wanted: ValuesWanted, on_answered: Callable[[], None]) -> None:
        """Ask after the earlier questions. The end of the session also calls ``on_answered``."""
        self._waiting[wanted.subscription, wanted.topic] = WaitingQuestion(wanted, on_answered)
        self._ask_next()

    def withdraw(self, subscription: int, topic: str) -> None:
        """Forget a question, unless it has been sent."""
        self._waiting.pop((subscription, topic), None)

    def on_down(self) -> None:
        while self._waiting:
            _, question = self._waiting.popitem()
            question.on_answered()

    def _ask_next(self) -> None:
        if self._waiting and not self._is_asking:
            self._is_asking = True
            _, question = self._waiting.popitem(last=False)
            self._connection.send_broadcast_notice(encode(question.wanted), None)
            self._marks.send(partial(self._on_answered, question), behind_queues=True)

    def _on_answered(self, question: WaitingQuestion) -> None:
        self._is_asking = False
        question.on_answered()
        self._ask_next()
