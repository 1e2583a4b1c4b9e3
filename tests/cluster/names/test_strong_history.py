"""History of a strong registry on real processes under cuts, kills and freezes: linearizable, with growing tokens."""

import asyncio
from pathlib import Path

import pytest

from tests.support.names.strong_history import problems_of, record, report

SPAN_S = 20.0


@pytest.mark.cluster
def test_real_processes_under_faults_have_a_linearizable_history(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in ("HISTORY_VOTERS", "ZMQCLUSTER_RUN_DIR"):
        monkeypatch.setenv(variable, "")  # so that it is as before after the test
    lines = asyncio.run(record(1, SPAN_S, tmp_path))
    print(report(lines, tmp_path))  # pytest shows it if the test fails
    assert sum("token" in line for line in lines) > 20
    problems = problems_of(lines)
    assert not problems, "\n".join(problems)


PID, OTHER = "a@127.0.0.1:7101 1 7", "b@127.0.0.1:7102 1 7"


def held(pid: str, at_s: float, token: int) -> list[dict[str, object]]:
    return [
        {"step": "register", "pid": pid, "key": "x", "at": at_s},
        {"step": "registered", "pid": pid, "answer": True, "token": token, "at": at_s + 0.1},
    ]


def test_the_check_finds_two_holders_and_a_token_that_does_not_grow() -> None:
    first, second = held(PID, 1.0, 5), held(OTHER, 2.0, 4)
    runs = [{"step": "held", "pid": PID, "until": 3.0, "at": 3.1}]
    (two_holders, token) = problems_of(first + second + runs)
    assert "no order of the" in two_holders and "has the token 4, after 5" in token
    given_back = [{"step": "free", "pid": PID, "since": 1.5, "at": 1.5}, {"step": "freed", "pid": PID, "at": 1.6}]
    assert problems_of(first + given_back + held(OTHER, 2.0, 6)) == []


SEEN_BY = {
    "a lookup": [{"step": "located", "pid": "c", "key": "x", "since": 2.0, "at": 2.1, "answer": OTHER}],
    "a refusal": [
        {"step": "register", "pid": "c", "key": "x", "at": 2.0},
        {"step": "registered", "pid": "c", "answer": False, "at": 2.1},
    ],
}


@pytest.mark.parametrize("seen_by", SEEN_BY)
@pytest.mark.parametrize("waited", [True, False])
def test_only_a_waiter_may_be_granted_a_name_after_its_refusal(waited: bool, seen_by: str) -> None:
    lines = [
        *held(PID, 1.0, 5),
        {"step": "register", "pid": OTHER, "key": "x", "at": 1.2},
        {"step": "free", "pid": PID, "since": 1.5, "at": 1.5},
        {"step": "freed", "pid": PID, "at": 1.6},
        *SEEN_BY[seen_by],
        {"step": "registered", "pid": OTHER, "answer": False, "waited": waited, "at": 3.2},
    ]
    assert (problems_of(lines) == []) == waited


def test_a_holder_that_wakes_after_its_lease_is_no_second_holder() -> None:
    woken = {"step": "free", "pid": PID, "since": 1.2, "at": 8.0}
    assert problems_of([*held(PID, 1.0, 5), *held(OTHER, 7.0, 6), woken]) == []


def test_a_line_of_a_woken_node_does_not_prolong_the_hold_of_another_process() -> None:
    ran = {"step": "held", "pid": PID, "until": 1.2, "at": 1.3}
    woken = {"step": "register", "pid": "a@127.0.0.1:7101 1 8", "key": "y", "at": 8.0}
    assert problems_of([*held(PID, 1.0, 5), ran, *held(OTHER, 7.0, 6), woken]) == []
