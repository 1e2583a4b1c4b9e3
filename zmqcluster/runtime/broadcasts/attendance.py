"""Attendance: which programs have a Bus in a scope, and which of them subscribe to a topic.

    a node that wants to know ──Inquiry──> each peer that runs the scope ──Attendance──> at once, and after each change

Interest alone does not answer that: it has no counts, lingers after a subscription's end, and may be "everything". It
is the *estimate* for a peer that cannot answer, because its loop is blocked.
A node imports this module when it first asks, or is asked.

Invariant: an answer names only subscriptions that are in effect, so a broadcast that follows it reaches them.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import field
from typing import NamedTuple, Protocol

from zmqcluster.core import Scheduler
from zmqcluster.errors import UsageError
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import ATTENDEES_MAX, Attendance, Inquiry
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTable
from zmqcluster.support.frozen import mutable

INQUIRIES_MAX = 1_000  # that one node has open at a time


class Question(NamedTuple):
    """Who subscribes to ``topic``, or with None, who has a Bus in the scope."""

    scope: str
    topic: str | None


class Buses(Protocol):
    """The Buses of one scope on this node."""

    def attendees(self, topic: str | None) -> list[str]: ...


@mutable
class OpenQuestion:
    """A question of this node. The other fields are by peer, and end with its session."""

    followers: list[Callable[[], None]] = field(default_factory=list)
    asked: set[str] = field(default_factory=set)
    answers: dict[str, Counter[str]] = field(default_factory=dict)
    estimates: dict[str, Counter[str]] = field(default_factory=dict)


class Inquiries:
    """The questions of one node to its peers, and theirs to it. ``buses_of`` takes a scope."""

    def __init__(
        self, scheduler: Scheduler, links: dict[str, Link], table: QueueTable, buses_of: Callable[[str], Buses | None]
    ) -> None:
        self._scheduler = scheduler
        self._links = links
        self._table = table
        self._buses_of = buses_of
        self._open: dict[Question, OpenQuestion] = {}
        self._told: dict[Link, dict[Question, Counter[str]]] = {}  # the last answer to each question of a peer

    # --- asking

    def follow(self, question: Question, on_change: Callable[[], None]) -> None:
        """Call ``on_change`` whenever the ``attendees`` may have changed. Raises UsageError."""
        if question not in self._open:
            if len(self._open) >= INQUIRIES_MAX:
                raise UsageError(f"a node can wait for the subscribers of at most {INQUIRIES_MAX} topics at a time")
            self._open[question] = OpenQuestion()
        self._open[question].followers.append(on_change)

    def unfollow(self, question: Question, on_change: Callable[[], None]) -> None:
        self._open[question].followers.remove(on_change)
        if self._open[question].followers:
            return
        for node in sorted(self._open.pop(question).asked):
            if node in self._links:  # an earlier notice may have found the connection broken
                self._links[node].notify(Inquiry(*question, is_open=False))

    def peers_to_ask(self, question: Question) -> list[str]:
        """Ask the peers a followed question. Return those to wait for: an overdue peer gets an estimate."""
        for link in list(self._links.values()):
            self._consult(link, question)
        return [node for node, link in self._links.items() if _may_attend(link, question) and not link.marks.is_overdue]

    def attendees(self, question: Question) -> Counter[str]:
        """Return the programs of all nodes for a followed question, each with its number of subscriptions or Buses."""
        found = self._own_attendees(question)
        for each in self._by_peer(question).values():
            found.update(each)
        return found

    def watched_nodes(self) -> list[str]:
        """Return the peers that run a program whose end this node wants to hear of."""
        questions = [each for each in self._open if each.topic is None]
        return [node for each in questions for node, programs in self._by_peer(each).items() if programs]

    def _by_peer(self, question: Question) -> dict[str, Counter[str]]:
        return self._open[question].estimates | self._open[question].answers

    def _is_up(self, link: Link) -> bool:
        return self._links.get(link.node) is link

    def _consult(self, link: Link, question: Question) -> None:
        """Ask a peer, unless that has been done, or else estimate its answer."""
        state = self._open.get(question)
        if state is None or link.is_hidden or not self._is_up(link):
            return
        if link.marks.is_overdue:
            estimate = self._estimate(link, question)
            if estimate != state.estimates.get(link.node):
                state.estimates[link.node] = estimate
                _tell_followers(state)
        elif link.node not in state.asked and (_may_attend(link, question) or link.node in state.estimates):
            state.asked.add(link.node)
            link.notify(Inquiry(*question, is_open=True))

    def _estimate(self, link: Link, question: Question) -> Counter[str]:
        scope, topic = question
        if topic is None:
            count = int(link.interest.has_named(scope))
        else:
            queues = self._table.queues_of(scope, topic).values()
            members = [member for members in queues for member in members if member.node == link.node]
            count = link.interest.filters_count(scope, topic) + len(members)
        return Counter([program_name(link.node)] * count)

    # --- events

    def on_peer_changed(self, link: Link) -> None:
        """A peer has said what it wants or which members it has, or is overdue, or no longer."""
        for question in list(self._open):
            self._consult(link, question)

    def on_down(self, link: Link) -> None:
        self._told.pop(link, None)
        for state in list(self._open.values()):
            state.asked.discard(link.node)
            state.answers.pop(link.node, None)
            state.estimates.pop(link.node, None)
            _tell_followers(state)

    def on_own_change(self, scope: str) -> None:
        """A Bus or a subscription of this node has begun or ended."""
        for link, told in list(self._told.items()):
            for question in [each for each in told if each.scope == scope]:
                if self._own_attendees(question) != told[question]:
                    self._answer(link, question)
        for question, state in list(self._open.items()):
            if question.scope == scope:
                _tell_followers(state)

    def on_notice(self, link: Link, notice: Inquiry | Attendance) -> None:
        question = Question(notice.scope, notice.topic)
        if isinstance(notice, Attendance):
            state = self._open.get(question)
            if state is not None and link.node in state.asked:
                state.answers[link.node] = Counter(dict(notice.programs))
                _tell_followers(state)
        elif not notice.is_open:
            self._told.get(link, {}).pop(question, None)
        elif len(self._told.get(link, ())) < INQUIRIES_MAX:
            self._answer(link, question)

    # --- answering

    def _answer(self, link: Link, question: Question) -> None:
        if self._is_up(link):
            attendees = self._told.setdefault(link, {})[question] = self._own_attendees(question)
            programs = tuple((name, min(count, ATTENDEES_MAX)) for name, count in attendees.items())
            link.notify(Attendance(*question, programs))

    def _own_attendees(self, question: Question) -> Counter[str]:
        scope, topic = question
        buses = self._buses_of(scope)
        found = Counter(() if buses is None else buses.attendees(topic))
        routes = self._scheduler.routes.get(scope)
        if topic is not None and routes is not None:
            for processes in routes.find_receivers(topic):  # those of a PubSub
                found[program_name(self._scheduler.node)] += len(processes.pids)
        return found


def _may_attend(link: Link, question: Question) -> bool:
    return link.interest.may_run(question.scope) and not link.is_hidden


def _tell_followers(state: OpenQuestion) -> None:
    for on_change in list(state.followers):
        on_change()
