"""A Bus: publishing, a subscription with a pattern, a retained value, and a service.

python examples/01_bus.py         does everything in one program; examples/factory has a program for each part
"""

from dataclasses import dataclass
from decimal import Decimal

import zmqcluster as zc


@dataclass
class Donation:
    donor: str
    amount: Decimal


def zakat(amount: Decimal) -> Decimal:
    return amount * Decimal("0.025")


def main() -> None:
    with zc.Bus("charity") as bus:  # all programs of this host that use "charity" share its topics and services
        with bus.subscribe("donations.*", Donation) as donations:
            bus.publish("donations.oslo", Donation("aisha", Decimal(1000)))
            bus.publish("refunds.oslo", Donation("citra", Decimal(5)))  # the pattern does not match this topic
            bus.publish("donations.cairo", Donation("bilal", Decimal(200)))
            for _ in range(2):
                message = donations.get(timeout_s=5)
                print(f"{message.topic}: {message.value.donor} gives {message.value.amount}")

        bus.publish("goal", 5000, retain=True)
        with bus.subscribe("goal", int) as goals:
            print("a later subscriber learns the goal:", goals.get(timeout_s=5).value)

        bus.serve("zakat", zakat)
        print("zakat of 1000:", bus.request("zakat", Decimal(1000)))


if __name__ == "__main__":
    main()

# Output:
# donations.oslo: aisha gives 1000
# donations.cairo: bilal gives 200
# a later subscriber learns the goal: 5000
# zakat of 1000: 25.000
