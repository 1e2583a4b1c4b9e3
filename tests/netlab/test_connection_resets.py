"""Order of messages, and reported losses, while connections are reset repeatedly at 20,000 messages a second."""

import time
from random import Random

from tests.support.netlab import LabCluster

PER_S = 20_000
SESSIONS_COUNT = 7  # that the resets end
PAUSE_S = (0.1, 0.6)  # between two resets


def numbers(line: str) -> dict[str, int]:
    """Parse a line such as ``sent 60000 unacked 731``."""
    words = line.split(" ")
    return {name: int(number) for name, number in zip(words[::2], words[1::2], strict=True)}


def test_repeated_resets_then_messages_arrive_once_in_order_and_losses_are_reported(quick: LabCluster) -> None:
    a, b = quick["a"], quick["b"]
    b.ask("listen")
    a.tell(f"stream {b.name} {PER_S}")
    chance = Random(quick.lab.seed)
    while quick.events("a").count("down b connection_closed") < SESSIONS_COUNT:
        time.sleep(chance.uniform(*PAUSE_S))
        quick.lab.reset("a", "b")
    quick.await_mesh()
    a.tell("end stream")
    sent = numbers(a.expect("sent"))
    b.tell("heard")
    heard = numbers(b.expect("heard"))
    assert [line for line in b.lines if line.startswith(("stray", "repeated", "torn"))] == []
    assert sent["sent"] == heard["last"]
    missing = sent["sent"] - heard["heard"]
    assert 0 <= missing <= sent["unacked"] + sent["dropped"]
    assert heard["heard"] > heard["gaps"] + 1  # sessions have delivered runs of messages
    quick.await_mesh()
    kinds = [event.split(" ")[0] for event in quick.events("a")]
    assert kinds == ["down", "up"] * (len(kinds) // 2)
