"""Requests of a node to the holders of copies.

    ask(node, content, then) ──> CopyRequest ──> peer ──> CopyResponse ──> then(value) ──> effects
                                   └── the peer is lost ───────> then(None) ───> effects

A request to the node itself is answered at once, by the same function as those of its peers.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from zmqcluster.network.protocol.effects import Effect, Send
from zmqcluster.stores.copies.protocol.copy_holders import COPIES, CopyHolders
from zmqcluster.stores.copies.protocol.copy_messages import CopyRequest, CopyResponse, FindRows, PutRows
from zmqcluster.stores.copies.protocol.rows import Key, Row, keep_latest

OPEN_REQUESTS_MAX = 64  # to one peer; above it, that peer is not asked if the answers of the others are enough

Then = Callable[[Any], list[Effect]]


class CopyRequests:
    """The open requests of the node ``me``. ``answer(content, reply)`` answers those to itself."""

    def __init__(self, me: str, holders: CopyHolders, answer: Callable[[Any, Then], list[Effect]]) -> None:
        self._me = me
        self._holders = holders
        self._answer = answer
        self._count = 0
        self._open: dict[str, dict[int, Then]] = {}  # by peer and number

    def ask(self, node: str, content: Any, then: Then) -> list[Effect]:
        """Send a request to one node; ``then`` gets its answer, or None."""
        if node == self._me:
            return self._answer(content, then)
        if node not in self._holders.peers:
            return then(None)
        self._count += 1
        self._open.setdefault(node, {})[self._count] = then
        return [Send(node, CopyRequest(self._count, content))]

    def ask_all(self, content: Any, then: Then) -> list[Effect]:
        """Send a request to all nodes; ``then`` gets the list of their answers.

        If each row has its two copies, the answers of all nodes but one are enough. Nobody waits for the slowest peer
        then, so its requests would pile up: it is left out when it is far behind. A sole holder has the only copies,
        so its answer is always needed.
        """
        nodes = [self._me, *self._holders.visible]
        spare_count = int(self._holders.are_settled() and len(self._holders.names()) >= COPIES)
        if spare_count and self._open_count(slowest := max(nodes, key=self._open_count)) >= OPEN_REQUESTS_MAX:
            nodes.remove(slowest)
            spare_count = 0
        answers = ResponseCollector(len(nodes), spare_count, then)
        effects: list[Effect] = []
        for node in nodes:
            if not answers.are_enough:
                effects += self.ask(node, content, answers.take)
        return effects

    def _open_count(self, node: str) -> int:
        return len(self._open.get(node, ()))

    def ask_first_holders[R: tuple[Any, ...]](
        self, rows: list[R], content_of: Callable[[list[R]], Any], then: Then
    ) -> list[Effect]:
        """Ask the first holder of each server; ``then`` gets an answer for each row, None where the holder was lost.

        Args:
            rows: each begins with the kind and the name of a server.
            content_of: returns the request about some of them.
        """
        answers: list[Any] = [None] * len(rows)
        parts = self._holders.by_first(rows)
        end = Countdown(len(parts) + 1, lambda: then(answers))

        def take(positions: list[int], found: list[Any] | None) -> list[Effect]:
            if found is not None:
                for position, answer in zip(positions, found, strict=True):
                    answers[position] = answer
            return end.count()

        effects: list[Effect] = []
        for holder, part in parts.items():
            effects += self.ask(holder, content_of([rows[position] for position in part]), partial(take, part))
        return effects + end.count()

    def find(self, keys: Sequence[Key], then: Then) -> list[Effect]:
        """Ask all nodes; ``then`` gets the latest row of each key that has one, by key."""
        found: dict[Key, Row] = {}

        def take(asked: Sequence[Key], answers: Sequence[tuple[int, Sequence[Row]]]) -> list[Effect]:
            for _, rows in answers:
                keep_latest(found, rows)
            rest = asked[min((count for count, _ in answers), default=len(asked)) :]
            return self.ask_all(FindRows([*rest]), partial(take, rest)) if rest else then(found)

        return self.ask_all(FindRows([*keys]), partial(take, keys))

    def copy(self, rows: list[Row], then: Callable[[], list[Effect]]) -> list[Effect]:
        """Replicate the rows to their other holders, then call ``then``. If a holder is lost, its successor is used."""
        parts = self._holders.parts(rows)
        end = Countdown(len(parts) + 1, then)

        def take(part: list[Row], answer: Any) -> list[Effect]:
            return self.copy(part, end.count) if answer is None else end.count()

        effects: list[Effect] = []
        for holder, part in parts.items():
            effects += self.ask(holder, PutRows(part, self._holders.digest()), partial(take, part))
        return effects + end.count()

    def on_answer(self, peer: str, answer: CopyResponse) -> list[Effect]:
        """Handle an answer. One to a request of an earlier session is ignored."""
        then = self._open.get(peer, {}).pop(answer.number, None)
        return [] if then is None else then(answer.value)

    def on_lost(self, peer: str) -> list[Effect]:
        """Handle the end of the session with ``peer``, which is no holder any more."""
        return [effect for then in self._open.pop(peer, {}).values() for effect in then(None)]


class ResponseCollector:
    """Collects the answers of ``count`` nodes. Calls ``then`` when only ``spare_count`` are missing, or all are in."""

    __slots__ = ("_answers", "_open_count", "_then", "_wanted_count", "are_enough")

    def __init__(self, count: int, spare_count: int, then: Then) -> None:
        self._answers: list[Any] = []
        self._open_count = count
        self._wanted_count = count - spare_count
        self._then = then
        self.are_enough = False

    def take(self, answer: Any) -> list[Effect]:
        self._open_count -= 1
        if answer is not None:
            self._answers.append(answer)
        if self.are_enough or (self._open_count and len(self._answers) < self._wanted_count):
            return []
        self.are_enough = True
        return self._then(self._answers)


class Countdown:
    """Calls ``then`` when ``left_count`` things are done; at once if there are none."""

    __slots__ = ("_left_count", "_then")

    def __init__(self, left_count: int, then: Callable[[], list[Effect]]) -> None:
        self._left_count = left_count
        self._then = then

    def count(self) -> list[Effect]:
        self._left_count -= 1
        return [] if self._left_count else self._then()
