"""Workers with a job of each status, for the tests of listings and repairs."""

import asyncio

import zmqcluster as zc
from tests.support.running import run

KIND = "listed checkouts"
MONTH_S = 30 * 86_400
ERROR = "card 4242 <b>declined</b>"
PLANS = ("failed", "retrying", "running", "sleeping", "suspended")


class World:
    """What the jobs meet, and what they have done."""

    def __init__(self):
        self.reset()

    def reset(self):
        self.is_down, self.subject, self.charges, self.answers = True, "welcome", [], []


world = World()


async def charge():
    world.charges.append(zc.own_key())
    if world.is_down:
        raise ConnectionError(ERROR)


async def note(text):
    return text


class Checkout(zc.GenServer, durable=KIND):
    max_delivery_attempts = 1

    @zc.job
    async def pay(checkout, plan):
        await zc.step("mail", note, world.subject)
        if plan == "running":
            await zc.step("work", asyncio.sleep, MONTH_S)
        elif plan in ("sleeping", "napping"):
            await zc.sleep("trial", MONTH_S if plan == "sleeping" else 100)
        elif plan == "suspended":
            for _ in range(2):
                await zc.step(f"answer {_}", _answer, await zc.wait("approval"))
        elif plan == "two signals":
            await asyncio.gather(zc.wait("approval"), zc.wait("receipt"))
        elif plan != "done":
            try:
                await zc.step("charge", charge, retries=100 if plan == "retrying" else 0)
            finally:
                if plan == "compensated" and world.is_down:
                    await zc.step("release", note, "seats")

    former_pay = pay

    @zc.call
    def cancel_and_raise(self):
        self.pay.cancel()
        raise ValueError(ERROR)


async def _answer(value):
    world.answers.append(value)


checkouts = zc.Workers(Checkout)


async def start(*plans, key=None):
    """Start a job for each plan, by default in a worker that is named after it."""
    for plan in plans:
        await checkouts[key or plan].pay.start(plan)
    await asyncio.sleep(0.5)


async def listed(**wanted):
    return sorted([(key, job.status) async for key, job in checkouts.jobs(**wanted)])


def run_checkouts(store, work=listed, wait_s=20, workers=checkouts):
    """Run ``work`` in virtual time, ``wait_s`` after the start of a node."""

    async def main():
        await zc.Supervisor.start([workers])
        await asyncio.sleep(wait_s)
        return await work()

    # The clock of the next node begins at the same time of day, so this one must not wait long for an endless step.
    return run(main, store=store, shutdown_s=6)
