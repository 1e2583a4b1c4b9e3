"""Limits of a run in the lab."""

import json
import math
import sys

import pytest

from zmqcluster.tools.lab import watched_run
from zmqcluster.tools.lab.script import Script
from zmqcluster.tools.lab.simulated_run import SimulatedRun


class Sender:
    """The pipe to the server of the lab."""

    def __init__(self) -> None:
        self.sent: list[tuple[bool, str]] = []

    def send(self, news: tuple[bool, str]) -> None:
        self.sent.append(news)


@pytest.mark.parametrize(("limit", "words"), [("CPU_S_MAX", "more than -1 s of CPU time"), ("SECONDS_MAX", "-1 s.")])
def test_a_run_at_its_limit_ends_with_an_answer(limit: str, words: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watched_run, "CPU_S_MAX", math.inf)  # the tests before this one have used some of it
    monkeypatch.setattr(watched_run, limit, -1)
    monkeypatch.setattr(watched_run, "REPORT_S", 0)
    monkeypatch.setattr("os._exit", sys.exit)
    sender = Sender()
    with pytest.raises(SystemExit):
        watched_run.RunGuard(sender, "shop:main", SimulatedRun(Script("own", 1, 2, 100))).run()  # type: ignore[arg-type]
    (is_last, text), *later = sender.sent
    assert is_last and words in json.loads(text)["problem"] and later == []
