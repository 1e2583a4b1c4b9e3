"""``DialPlan``: which programs of its host a Bus dials, and for which of them its messages wait.

    another program                                      is dialled   is awaited
    lists no needs, as a listening node                  yes          by the start of the Bus, as any peer
    takes what this one sends, or sends what it takes    yes          yes
    is one of its nearest in a pool                      yes          yes
    runs while this one needs everybody                  yes          yes
    needs everybody                                      yes          no
    was running at the census of a small host            yes          no

A program is *met* when its greeting has arrived. The wait for it ends after ``PATIENCE_MS`` in which no awaited program
was met, or at once if all of those are suspended. It is then *overdue*, and is still dialled, but nothing waits for it.

Invariant: a node writes its needs before it looks at those of the others. So of two nodes whose needs begin to meet, at
least one sees the other. That one waits, or else answers for a loss: a publisher leaves a note for an overdue
subscriber, and a subscriber reports a gap if an overdue publisher ends. A crash would also lose the messages that wait,
so all their subscribers have a note until the wait ends.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import NamedTuple

from zmqcluster.network.discovery.protocol.needs import SHARE, TAKE, NeedPath, Needs
from zmqcluster.support.frozen import mutable

PATIENCE_MS = 1_000
NEAREST_COUNT = 2  # on each side of a pool's member, in the order of the names
SMALL_HOST_MAX = 32  # programs, which all connect to each other


@mutable
class UnmetProgram:
    """It ``has_missed`` a message if that has left without it."""

    needs: Needs
    was_lost: bool  # it had a session, so the ledger accounts for its messages
    waited_ms: int = 0
    has_missed: bool = False

    @property
    def is_awaited(self) -> bool:
        return not self.was_lost and self.waited_ms < PATIENCE_MS

    @property
    def is_overdue(self) -> bool:
        return not self.was_lost and self.waited_ms >= PATIENCE_MS


class Look(NamedTuple):
    """``ended`` are the overdue programs that will never be met."""

    dialled: list[str]
    ended: dict[str, Needs]


class DialPlan:
    """The plan of the node ``name``."""

    def __init__(self, name: str) -> None:
        self.needs = Needs()
        self.unmet: dict[str, UnmetProgram] = {}
        self._name = name
        self._met: set[str] = set()
        self._lost: set[str] = set()
        self._in_census: set[str] = set()
        self._partners: dict[str, Needs] = {}  # of the last look
        self._noted_channels: dict[str, set[str]] = {}  # by subscriber

    # --- whom to dial

    def on_look(self, others: Mapping[str, Needs | None], is_running: Callable[[str], bool], *, is_whole: bool) -> Look:
        """Take the entries of the other programs, which include those of killed ones.

        Unless the look ``is_whole``, a program without an entry may still run.
        """

        def runs(node: str) -> bool:
            return node in self._met or is_running(node)

        listed = {node: needs for node, needs in sorted(others.items()) if needs is not None}
        partners = {node for node, needs in listed.items() if self._is_partner(needs) and runs(node)}
        partners.update(self._nearest_in_pools(listed, runs))
        for node in sorted(partners - self._met):
            self.unmet.setdefault(node, UnmetProgram(listed[node], node in self._lost)).needs = listed[node]
        self._partners = {node: listed[node] for node in sorted(partners)}
        ended = {}
        if is_whole:
            self._noted_channels = {node: each for node, each in self._noted_channels.items() if node in others}
            self._lost.intersection_update(others)
            for node in [each for each in self.unmet if each not in partners and not is_running(each)]:
                if (program := self._remove_unmet(node)) is not None and program.is_overdue:
                    ended[node] = program.needs
        further = [node for node, needs in others.items() if self._is_dialled_anyway(node, needs) and runs(node)]
        return Look(sorted({*partners, *further, *self.unmet}), ended)

    def _is_partner(self, theirs: Needs) -> bool:
        return self.needs.needs_everybody or self.needs.sends_to(theirs) or theirs.sends_to(self.needs)

    def _is_dialled_anyway(self, node: str, theirs: Needs | None) -> bool:
        return theirs is None or theirs.needs_everybody or node in self._in_census

    def _nearest_in_pools(self, listed: Mapping[str, Needs], runs: Callable[[str], bool]) -> Iterable[str]:
        for path in sorted(self.needs.paths[SHARE].all):
            members = [node for node, needs in listed.items() if needs.paths[SHARE].meets_path(path)]
            members.sort(key=lambda node: (node < self._name, node))
            yield from islice(filter(runs, members), NEAREST_COUNT)
            yield from islice(filter(runs, reversed(members)), NEAREST_COUNT)

    def on_census(self, running: Iterable[str]) -> bool:
        """Take the other programs that run shortly after the start. Return whether the next look dials them all."""
        others = set(running)
        if len(others) < SMALL_HOST_MAX:
            self._in_census = others
        return bool(self._in_census)

    @property
    def is_in_pool(self) -> bool:
        """Whether the end of any peer may change the nearest members."""
        return bool(self.needs.paths[SHARE].all)

    # --- sessions

    def on_met(self, node: str) -> UnmetProgram | None:
        self._met.add(node)
        self._lost.discard(node)
        return self._remove_unmet(node)

    def on_down(self, node: str, *, has_left: bool) -> None:
        self._met.discard(node)
        self._remove_unmet(node)
        if not has_left:
            self._lost.add(node)

    def _remove_unmet(self, node: str) -> UnmetProgram | None:
        program = self.unmet.pop(node, None)
        if program is not None and program.is_awaited:
            for each in self._awaited():
                each.waited_ms = 0
        return program

    def is_stranger(self, node: str) -> bool:
        """Return whether a program is neither met nor lost."""
        return node not in self._met and node not in self._lost

    # --- waiting

    def _awaited(self) -> list[UnmetProgram]:
        return [each for each in self.unmet.values() if each.is_awaited]

    @property
    def is_waiting(self) -> bool:
        return any(each.is_awaited for each in self.unmet.values())

    def on_waited(self, elapsed_ms: int) -> None:
        for each in self._awaited():
            each.waited_ms += elapsed_ms

    def give_up_on_suspended(self, is_suspended: Callable[[str], bool]) -> None:
        """A program that is suspended would delay each new partner, for as long as it stays so."""
        if all(is_suspended(node) for node, each in self.unmet.items() if each.is_awaited):
            self.on_waited(PATIENCE_MS)

    def overdue_takers(self, path: NeedPath) -> list[str]:
        return [node for node, each in self._takers(path) if each.is_overdue]

    def awaited_taker(self, path: NeedPath) -> str | None:
        """Return a program for which a message must wait."""
        return next((node for node, each in self._takers(path) if each.is_awaited), None)

    def _takers(self, path: NeedPath) -> list[tuple[str, UnmetProgram]]:
        return [(node, each) for node, each in self.unmet.items() if each.needs.paths[TAKE].meets_path(path)]

    # --- notes

    def on_sent(self, channel: str, path: NeedPath) -> list[str]:
        """A message leaves now. Return the programs that miss it, and have no note for its channel yet."""
        takers = dict(self._takers(path))
        for each in takers.values():
            each.has_missed = True
        return self._add_notes(takers, channel)

    def on_held(self, channel: str, path: NeedPath) -> list[str]:
        """A message waits. Return the programs that take it, and have no note for its channel yet."""
        return self._add_notes(self.all_takers(path), channel)

    def all_takers(self, path: NeedPath) -> list[str]:
        """Return the partners of the last look that take a message, whether they are met or not."""
        return [node for node, needs in self._partners.items() if needs.paths[TAKE].meets_path(path)]

    def _add_notes(self, nodes: Iterable[str], channel: str) -> list[str]:
        new = [node for node in nodes if channel not in self._noted_channels.get(node, ())]
        for node in new:
            self._noted_channels.setdefault(node, set()).add(channel)
        return new

    @property
    def has_notes(self) -> bool:
        return bool(self._noted_channels)

    def take_needless_notes(self) -> list[str]:
        """No message waits any longer. Return the programs whose sessions now account for what they have missed."""
        met = sorted(self._met.intersection(self._noted_channels))
        for node in met:
            del self._noted_channels[node]
        return met
