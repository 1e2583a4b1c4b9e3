"""One of many programs of a host, which all send each other numbered messages.

    python -m tests.support.bus.crowd_program LABEL NUMBER COUNT

It is member NUMBER of COUNT, reads the topic of that number, and writes the journal LABEL. It begins in the past, so
it gets what its member was sent during a restart. After the command "send", it sends one message a second, to each
other member in turn, until the command "rest". The end of its input stops it.
"""

from __future__ import annotations

import itertools
import random
import resource
import sys
import threading
from collections import Counter

import zmqcluster as zc
from tests.support.bus.journal import Journal

PAUSE_S = 1.0
PAST_S = 300
USUAL_DESCRIPTORS_MAX = 1024  # the soft limit of a shell or of systemd


def send(bus: zc.Bus, journal: Journal, label: str, members: list[int], is_resting: threading.Event) -> None:
    """The messages for each member count from 1."""
    counts: Counter[int] = Counter()
    for member in itertools.cycle(random.Random(label).sample(members, len(members))):
        counts[member] += 1
        journal.note("sent", member, counts[member])
        bus.publish(f"member.{member}", (label, counts[member]))
        if is_resting.wait(PAUSE_S):
            break
    journal.note("resting")


def read(bus: zc.Bus, journal: Journal, member: int) -> None:
    def on_lagged(gap: zc.Lagged) -> None:
        journal.note("gap", repr(gap))

    with bus.subscribe(f"member.{member}", past_s=PAST_S, on_lagged=on_lagged) as messages:
        journal.note("ready")
        for message in messages:
            journal.note("got", *message.value)


def main(label: str, member: int, members_count: int) -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (USUAL_DESCRIPTORS_MAX, hard))
    journal = Journal(label)
    others = [each for each in range(members_count) if each != member]
    is_resting = threading.Event()
    with zc.Bus("crowd", name=label) as bus:
        threading.Thread(target=read, args=(bus, journal, member)).start()
        sender = threading.Thread(target=send, args=(bus, journal, label, others, is_resting))
        for line in sys.stdin:
            if line.strip() == "send":
                sender.start()
            else:
                is_resting.set()
        is_resting.set()
        if sender.is_alive():
            sender.join()


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
