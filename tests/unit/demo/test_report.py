"""Totals of the demo."""

from decimal import Decimal

from zmqcluster.demo.finance import Donation
from zmqcluster.demo.report import FUNDS_SHOWN, CurrencyTotal, fund_table, fund_totals, miscounted, total_table, totals
from zmqcluster.demo.run import DemoRun

DONATIONS = [
    Donation("1", "aisha", "Gulf", Decimal("0.10"), "EUR"),
    Donation("2", "aisha", "Gulf", Decimal("0.20"), "EUR"),
    Donation("3", "bilal", "Gulf", Decimal("5.00"), "AED"),
]


def run_with(receipts: dict[str, int], saved: dict[str, Decimal]) -> DemoRun:
    run = DemoRun([], DONATIONS, None, lambda _: None, lambda _: None)
    run.receipts, run.totals = receipts, saved
    return run


def test_totals_compare_the_file_with_what_was_saved_in_each_currency() -> None:
    found = totals(run_with({}, {"EUR": Decimal("0.30"), "JOD": Decimal("1.00")}), DONATIONS)
    assert found == [
        CurrencyTotal("AED", Decimal("5.00"), Decimal(0)),
        CurrencyTotal("EUR", Decimal("0.30"), Decimal("0.30")),
        CurrencyTotal("JOD", Decimal(0), Decimal("1.00")),
    ]
    assert [line.split()[-1] for line in total_table(found)[1:]] == ["DIFFERENT", "equal", "DIFFERENT"]


def test_funds_are_compared_by_region_and_a_difference_is_always_shown() -> None:
    donations = [Donation(str(n), "aisha", f"region {n:02}", Decimal(1), "EUR") for n in range(FUNDS_SHOWN + 1)]
    run = run_with({}, {})
    run.funds = {(each.region, "EUR"): Decimal(1) for each in donations[:-1]} | {("general", "AED"): Decimal(5)}
    lines = fund_table(fund_totals(run, [*donations, Donation("x", "bilal", "", Decimal(5), "AED")]))
    assert [line.split() for line in (lines[1], lines[2], lines[-1])] == [
        ["region", str(FUNDS_SHOWN), "EUR", "1", "0", "DIFFERENT"],
        ["general", "AED", "5", "5", "equal"],
        ["and", "2", "more"],
    ]


def test_a_donation_lost_or_counted_twice_then_the_receipts_of_its_donor_show_it() -> None:
    assert miscounted(run_with({"1": 2, "2": 1, "3": 1}, {}), DONATIONS) == []
    assert miscounted(run_with({"1": 1, "2": 3, "3": 1}, {}), DONATIONS) == ["aisha"]  # 2 was another donation
    assert miscounted(run_with({"1": 1, "2": 1, "3": 1}, {}), DONATIONS) == ["aisha"]  # the first one was forgotten
    assert miscounted(run_with({"1": 1, "2": 2}, {}), DONATIONS) == ["bilal"]
