"""Process communication on a single node.

python examples/from_elixir/01_process_communication.py

An amount is a Decimal, where the guide has a float: money must not lose cents.
"""

import asyncio
from decimal import Decimal

import zmqcluster as zc


async def donation_processor() -> None:
    while True:
        match await zc.receive():
            case ("process", amount):
                print(f"Processed: ${amount}, Zakat: ${amount * Decimal('0.025')}")


async def main() -> None:
    pid = zc.spawn_link(donation_processor)
    zc.send(pid, ("process", Decimal(1000)))
    zc.send(pid, ("process", Decimal(500)))
    await asyncio.sleep(0.01)  # the program ends with main; until then the processor works


if __name__ == "__main__":
    zc.run(main)

# Output:
# Processed: $1000, Zakat: $25.000
# Processed: $500, Zakat: $12.500
