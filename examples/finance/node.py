"""One node of the finance application in this terminal. It donates once a second, and shows where the workers run.

python examples/finance/node.py a        and b and c in two other terminals; then kill one

The workers number their receipts. They are saved in the file finance.db, in the folder where you start the nodes.
"""

import asyncio
import logging
import sys
from decimal import Decimal
from uuid import uuid4

import zmqcluster as zc
from zmqcluster.demo.finance import DONORS, TOPOLOGIES, Donation, FinanceWithFunds, process_and_fund

GIVERS = ("aisha", "bilal", "citra", "dawud", "emine")


def alert(node: str, reason: str) -> None:
    """Notify the operators; here, in the terminal."""
    print(f"ALERT: {node} is lost ({reason})", flush=True)


async def main() -> None:
    await FinanceWithFunds.start(alert)
    while True:
        receipts = []
        for donor in GIVERS:
            receipt = await process_and_fund(Donation(str(uuid4()), donor, "Gulf", Decimal("1000.00"), "AED"))
            worker = DONORS.names.whereis(donor)
            receipts.append(f"{donor} {receipt} on {worker.node.partition('@')[0] if worker else 'its way'}")
        print(", ".join(receipts), flush=True)
        await asyncio.sleep(1)


if __name__ == "__main__":
    logging.basicConfig(format="%(message)s", stream=sys.stdout)
    logging.getLogger("finance").setLevel(logging.INFO)
    name = f"{sys.argv[1]}@127.0.0.1"
    zc.run(main, name=name, cookie="of this example", topologies=TOPOLOGIES, store="finance.db")
