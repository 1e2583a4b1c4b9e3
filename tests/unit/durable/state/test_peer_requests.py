"""``ask_any`` asks one peer after another, and only the caller's errors make it ask the next."""

import asyncio

import pytest

from zmqcluster.durable.state.peer_requests import HostAnswer, ask_any


def search(replies: dict[str, object]) -> tuple[HostAnswer[object], list[str]]:
    """Return the answer, and the peers that were asked. A reply that is an error is raised."""
    asked = []

    async def ask(peer: str) -> object:
        asked.append(peer)
        if isinstance(reply := replies[peer], Exception):
            raise reply
        return reply

    return asyncio.run(ask_any(replies, ask, skip_on=(OSError,))), asked


def test_first_host_answers_also_with_a_false_value() -> None:
    answer, asked = search({"a": None, "b": OSError(), "c": 0, "d": 1})
    assert (answer.host, answer.value, asked) == ("c", 0, ["a", "b", "c"])


def test_search_without_a_host_keeps_the_last_error() -> None:
    last = OSError()
    assert search({"a": OSError(), "b": last, "c": None})[0] == HostAnswer("", None, last)


def test_other_error_ends_the_search() -> None:
    with pytest.raises(KeyError):
        search({"a": KeyError(), "b": 1})
