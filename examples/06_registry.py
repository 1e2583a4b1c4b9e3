"""One worker process per donor, found by the donor's id: Registry and DynamicSupervisor.

    main
     └── Supervisor
          ├── Registry "donors"                 unique keys: the worker of "DON-7"
          ├── Registry "news"                   duplicate keys: the listeners of a kind of donation
          └── DynamicSupervisor "workers"       starts a worker for the first donation of a donor

python examples/06_registry.py
"""

import asyncio
import contextlib
from decimal import Decimal
from functools import partial

import zmqcluster as zc
from zmqcluster.otp.registry import Entry

DONORS = zc.Registry("donors")
NEWS = zc.Registry("news", "duplicate")


class Worker(zc.GenServer):
    """The worker of one donor."""

    def init(self, donor_id: str) -> None:
        self.donor_id = donor_id
        self.total = Decimal(0)

    @zc.call
    def give(self, amount: Decimal, kind: str) -> Decimal:
        self.total += amount
        DONORS.update_value(self.donor_id, lambda _: self.total)  # other processes can read it without a call
        NEWS.dispatch(kind, partial(tell, (self.donor_id, amount)))
        return self.total


def tell(what: object, entries: list[Entry]) -> None:
    for pid, _ in entries:
        zc.send(pid, what)


async def worker_of(donor_id: str) -> Worker:
    """Return the worker of the donor; start it if there is none."""
    name = DONORS.via(donor_id, Decimal(0))
    spec = zc.ChildSpec(donor_id, Worker, (donor_id,), name=name, restart="transient")
    with contextlib.suppress(zc.AlreadyStarted):  # it exists already
        await zc.DynamicSupervisor.at("workers").start_child(spec)
    return Worker.at(name)  # by name, so that the handle works after a restart too


async def listener(kinds: list[str]) -> None:
    for kind in kinds:
        NEWS.register(kind)
    while True:
        donor_id, amount = await zc.receive()
        print(f"  a listener of {', '.join(kinds)} hears: {donor_id} gave {amount}")


async def main() -> None:
    await zc.Supervisor.start_link(
        [DONORS, NEWS, zc.ChildSpec("workers", zc.DynamicSupervisor, name="workers")],
        strategy="rest_for_one",
    )
    zc.spawn(listener, ["general"])
    zc.spawn(listener, ["general", "zakat"])
    await asyncio.sleep(0)  # let them register

    for donor_id, amount, kind in (("DON-7", 1000, "zakat"), ("DON-8", 50, "general"), ("DON-7", 500, "water")):
        total = await (await worker_of(donor_id)).give(Decimal(amount), kind)
        print(f"{donor_id} has given {total}")
        await asyncio.sleep(0)

    print("donors:", [(row.key, str(row.value)) for row in DONORS.select(value=lambda total: total > 100)])

    before = DONORS.whereis("DON-7")
    assert before is not None
    zc.exit(before, zc.Kill())  # the key is removed, and the restarted worker registers it again
    await asyncio.sleep(0.01)
    print("another process:", DONORS.whereis("DON-7") != before)
    print("begins at zero:", await Worker.at(DONORS.via("DON-7")).give(Decimal(5), "water"))


if __name__ == "__main__":
    zc.run(main)

# Output:
#   a listener of general, zakat hears: DON-7 gave 1000
# DON-7 has given 1000
#   a listener of general hears: DON-8 gave 50
#   a listener of general, zakat hears: DON-8 gave 50
# DON-8 has given 50
# DON-7 has given 1500
# donors: [('DON-7', '1500')]
# another process: True
# begins at zero: 5
