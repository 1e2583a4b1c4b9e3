"""What mypy knows of Log and Table. A line with ``# E: text`` is an error there, and no other line is.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

from typing import assert_type

import zmqcluster as zc


class Chat(zc.GenServer, durable="typed chats"):
    turns: zc.Log[str]
    scores: zc.Table[tuple[str, int], float]

    async def right(self) -> None:
        assert_type(self.turns.append("hi"), int)
        assert_type(await self.turns.last(2), list[str])
        assert_type(await self.turns.get(0), str | None)
        assert_type([turn async for turn in self.turns], list[str])
        assert_type(await self.scores.get(("a", 1)), float | None)
        self.scores["a", 1] = await self.scores.get(("a", 1), 0.0) + 1
        async for key, score in self.scores.items(prefix=("a",)):
            assert_type(key, tuple[str, int])
            assert_type(score, float)
        self.turns.extend(self.turns.take_old_value())

    async def wrong(self) -> None:
        self.turns.append(1)  # E: Argument 1 to "append"
        self.turns = []  # E: Incompatible types in assignment
        print(self.turns[-1])  # E: Value of type "Log[str]" is not indexable
        for _ in self.turns:  # E: "Log[str]" has no attribute "__iter__"
            pass
        self.turns.last(2)  # E: Value of type "Coroutine[Any, Any, list[str]]" must be used
        self.scores["a"] = 1.0  # E: Invalid index type
        self.scores["a", 1] = "high"  # E: Incompatible types in assignment
        print(("a", 1) in self.scores)  # E: Unsupported right operand type for in
        print(len(self.scores))  # E: Argument 1 to "len"
