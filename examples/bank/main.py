"""Two transfers, one of which is refunded. The accounts are saved in a temporary SQLite file."""

import asyncio
import tempfile

from bank import Bank, accounts

import zmqcluster as zc


async def main() -> None:
    await Bank.start_link()
    await accounts["ada"].open(500)
    await accounts["bob"].open(100)
    await accounts["ada"].transfer("bob", 120)
    await accounts["ada"].transfer("nobody", 30)
    for name, expected in [("ada", 380), ("bob", 220)]:
        while (statement := await accounts[name].statement())[0] != expected:  # a credit follows its transfer
            await asyncio.sleep(0.01)
        print(name, "has", statement[0])
        for entry in statement[1]:
            print(f"{entry.amount:+6}  {entry.reason}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        zc.run(main, store=f"{folder}/bank.db")

# Output:
# ada has 380
#   +500  deposit
#   -120  to bob
#    -30  to nobody
#    +30  refund
# bob has 220
#   +100  deposit
#   +120  from ada
