"""Donations for a chaos run: three nodes of the finance application are killed, frozen, cut off and drained under load.

cd examples/finance
export ZMQCLUSTER_STORE=chaos.db
python -m zmqcluster chaos --minutes 1 --app zmqcluster.demo.finance:FinanceWithFunds --load load:donate
"""

from decimal import Decimal
from uuid import uuid4

from zmqcluster.chaos.counters import Journal
from zmqcluster.demo.finance import Donation, process_and_fund


async def donate(journal: Journal) -> None:
    donor = journal.caller  # no other caller has this name
    donation = Donation(str(uuid4()), donor, "Gulf", Decimal("1000.00"), "AED")
    journal.begin(donor)
    await process_and_fund(donation)
    journal.done(donor, runs=True)
