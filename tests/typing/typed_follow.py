"""What mypy knows of ``follow``. A line with ``# E: text`` is an error there, and no other line is.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

from typing import assert_type

import zmqcluster as zc


class Chat(zc.GenServer, durable="typed followed chats"):
    turns: zc.Log[str]


async def right(chats: zc.Workers[Chat], last_event_id: str | None) -> None:
    async for position, turn in chats["a"].turns.follow(after=last_event_id):
        assert_type(position, zc.Position)
        assert_type(turn, str)
        chats["a"].turns.follow(after=position)


async def wrong(chats: zc.Workers[Chat]) -> None:
    chats["a"].turns.follow(after=1.5)  # E: Argument "after" to "follow" of "Log" has incompatible type "float"
    await chats["a"].turns.follow()  # E: Incompatible types in "await"
