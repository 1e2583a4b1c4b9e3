"""Linearizability checker: is there an order of the operations that explains all their answers?

    history = [Operation("a", "register", ("x", "P1"), start=0.1, end=0.4, answer=True), ...]
    assert find_violation(history, registry_model, key=lambda each: each.argument[0]) is None

An operation whose answer is not known may have had its effect at any time after its start, or never: its ``end`` is
None. One that certainly had none is left out. A history is linearizable if that of each key is, so each is searched
alone. Source: Wing and Gong 1993, with the memo of Lowe 2017.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from typing import Any, Final

UNKNOWN: Final = object()
STEPS_MAX = 300_000
SHOWN = 8  # operations in the text of a violation


@dataclass(eq=False, slots=True)
class Operation:
    """``client`` called ``name`` at ``start``, and had its ``answer`` at ``end``."""

    client: Hashable
    name: str
    argument: Any
    start: float
    end: float | None = None
    answer: Any = UNKNOWN

    def __str__(self) -> str:
        answer = "?" if self.answer is UNKNOWN else repr(self.answer)
        return f"{self.client}: {self.name}{self.argument!r} -> {answer} [{self.start:.4f}, {self.end}]"


class Undecided(Exception):
    """The search took more than ``STEPS_MAX`` steps."""


Model = Callable[
    [Any, Operation], tuple[bool, Any]
]  # (state, operation) -> whether it may come next, the state after it


def registry_model(state: Any, operation: Operation) -> tuple[bool, Any]:
    """One name of a registry: the state is its holder.

    ``register(name, pid)`` answers whether it was free, ``locate(name)`` the holder, and ``free(name, pid)`` ends the
    hold of one process. A ``free`` without effect is not worth trying later, so it counts as illegal if its end is
    open.
    """
    if operation.name == "locate":
        return operation.answer is UNKNOWN or operation.answer == state, state
    pid = operation.argument[1]
    if operation.name == "free":
        return state == pid or operation.end is not None, None if state == pid else state
    if operation.answer is UNKNOWN:
        return state is None, pid
    return operation.answer == (state is None), pid if state is None else state


def find_violation(
    history: Iterable[Operation], model: Model, key: Callable[[Operation], Hashable], initial: Any = None
) -> str | None:
    """Return a text that shows why ``history`` is not linearizable; None: it is.

    Raises:
        Undecided: it may be or not.
    """
    parts: dict[Hashable, list[Operation]] = {}
    for operation in history:
        parts.setdefault(key(operation), []).append(operation)
    for name, operations in parts.items():
        longest = _Search(operations, model, initial).run()
        if longest is not None:
            left = [each for each in operations if each not in longest]
            lines = [
                f"no order of the {len(operations)} operations on {name!r} explains all answers; the longest ends with"
            ]
            lines += [f"  {each}" for each in longest[-SHOWN:]]
            lines += ["and none of these can come next:", *(f"  {each}" for each in left[:SHOWN])]
            return "\n".join(lines)
    return None


class _Search:
    """Depth-first search over the starts and ends of all operations in the order of time.

    An operation that is placed is lifted out of the doubly linked list of events. When the first event left is an end,
    its operation can't come later, so the last choice was wrong.
    """

    def __init__(self, operations: list[Operation], model: Model, initial: Any) -> None:
        self.operations, self.model, self.state = operations, model, initial
        starts = [(each.start, 0, index) for index, each in enumerate(operations)]
        ends = [(each.end, 1, index) for index, each in enumerate(operations) if each.end is not None]
        self.events = sorted(starts + ends)
        self.head = len(self.events)
        self.next = [*range(1, self.head + 1), 0]
        self.previous = [self.head, *range(self.head)]
        self.end_of = {index: at for at, (_, is_end, index) in enumerate(self.events) if is_end}

    def run(self) -> list[Operation] | None:
        """Return None if all operations can be placed, else the longest order that was found."""
        placed, seen = 0, {(0, self.state)}  # the placed operations as bits
        required = sum(1 << index for index in self.end_of)
        choices: list[tuple[int, Any, int]] = []  # event, and the state and the placed operations before it
        longest: list[int] = []
        at = self.next[self.head]
        for _ in range(STEPS_MAX):
            if placed & required == required:
                return None
            if at != self.head and not self.events[at][1]:
                index = self.events[at][2]
                is_legal, after = self.model(self.state, self.operations[index])
                if is_legal and (placed | 1 << index, after) not in seen:
                    seen.add((placed | 1 << index, after))
                    choices.append((at, self.state, placed))
                    self.state, placed = after, placed | 1 << index
                    self._lift(at, index)
                    if len(choices) > len(longest):
                        longest = [self.events[choice[0]][2] for choice in choices]
                    at = self.next[self.head]
                else:
                    at = self.next[at]
            elif not choices:
                return [self.operations[index] for index in longest]
            else:
                at, self.state, placed = choices.pop()
                self._put_back(at, self.events[at][2])
                at = self.next[at]
        raise Undecided(f"{len(self.operations)} operations")

    def _lift(self, at: int, index: int) -> None:
        for event in (at, *([self.end_of[index]] if index in self.end_of else ())):
            self.next[self.previous[event]] = self.next[event]
            self.previous[self.next[event]] = self.previous[event]

    def _put_back(self, at: int, index: int) -> None:
        for event in (*([self.end_of[index]] if index in self.end_of else ()), at):
            self.next[self.previous[event]] = event
            self.previous[self.next[event]] = event
