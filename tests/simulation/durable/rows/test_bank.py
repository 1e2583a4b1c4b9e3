"""A bank under random faults never makes or loses money; planted bugs are found. See bank_faults.py."""

from collections import Counter
from collections.abc import Callable, Iterable

import pytest

from tests.simulation.durable import call_bugs
from tests.simulation.durable.rows import bank_bugs
from tests.simulation.durable.rows.bank_faults import Bank
from tests.simulation.planted_bugs import search_from

SEEDS_COUNT_MAX = 200

pytestmark = pytest.mark.usefixtures("quiet")


def test_faults_then_money_is_constant_and_each_letter_counts_once(seeds: Iterable[int]) -> None:
    Bank.run_seeds(seeds)


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    Bank.run_seeds(soak_seeds)


def test_seeds_have_refunds_stale_instances_and_lost_answers() -> None:
    wanted = {"refunded", "refused", "commit arrives late", "commit loses its answer", "read_mail loses its answer"}
    wanted |= {"stop_after_lost_answer", "clock", "box is forgotten", "deletion is refused", "Declined", "KeyReused"}
    counts: Counter[str] = Counter()
    for first in range(0, SEEDS_COUNT_MAX, 5):
        counts += Bank.run_seeds(range(first, first + 5))
        if wanted <= counts.keys():
            break
    assert wanted <= counts.keys()


def test_seed_is_replayed_exactly(capsys: pytest.CaptureFixture[str]) -> None:
    Bank.run_seed(11, prints=True)
    first = capsys.readouterr().out
    Bank.run_seed(11, prints=True)
    assert "received" in first and capsys.readouterr().out == first


@pytest.mark.parametrize(
    ("plant", "problem", "seed"),
    [
        (bank_bugs.repeated_batch_applied_twice, r"money is made|money has vanished|is paid \d times", 3),
        (bank_bugs.delete_in_own_transaction, r"money is made|is paid \d times", 0),
        (bank_bugs.hint_taken_for_the_message, r"money is made|is paid \d times", 0),
        (bank_bugs.lost_hint_is_not_made_up_for, "unfinished: a letter", 0),
        (bank_bugs.retry_loses_its_place, "was overtaken", 1),
        (bank_bugs.delay_is_ignored, "is early", 0),
        (bank_bugs.rows_of_later_handlers_are_dropped, "the audit log says", 0),
        (bank_bugs.self_deletion_is_not_fenced, "is forgotten with the deposits", 9),
        (bank_bugs.lost_answer_is_forgotten_at_a_stop, r"is paid \d times|has a deposit twice", 9),
        (call_bugs.refusal_keeps_its_change, "was refused, and is paid", 0),
        (call_bugs.other_arguments_get_the_first_reply, "was acknowledged, and is not paid", 1),
        (call_bugs.arguments_are_compared_as_written, "an equal retry of order", 0),
    ],
)
@pytest.mark.usefixtures("unshrunk")
@pytest.mark.always
def test_planted_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], problem: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=problem):
        Bank.run_seeds(search_from(seed))
