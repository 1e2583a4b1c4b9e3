"""Named processes with a Registry: one processor per donation, found by the id of the donation.

python examples/from_elixir/02_named_processes.py

The processor registers itself. In the guide its caller does, so a lookup finds the caller; and the processor ends after
one message.
"""

import asyncio

import zmqcluster as zc

DONATIONS = zc.Registry("donations")


async def processor(donation_id: str) -> None:
    DONATIONS.register(donation_id)
    while True:
        match await zc.receive():
            case ("process", amount):
                print(f"Donation {donation_id}: ${amount}, Zakat: ${amount / 40}")


async def main() -> None:
    await zc.Supervisor.start_link([DONATIONS])
    pid = zc.spawn(processor, "DON-001")
    await asyncio.sleep(0)  # let it register
    print("found:", DONATIONS.whereis("DON-001") == pid)
    print("not found:", DONATIONS.whereis("DON-002"))

    zc.send(DONATIONS.via("DON-001"), ("process", 1000))
    zc.send(DONATIONS.via("DON-001"), ("process", 200))
    await asyncio.sleep(0.01)  # let it work


if __name__ == "__main__":
    zc.run(main)

# Output:
# found: True
# not found: None
# Donation DON-001: $1000, Zakat: $25.0
# Donation DON-001: $200, Zakat: $5.0
