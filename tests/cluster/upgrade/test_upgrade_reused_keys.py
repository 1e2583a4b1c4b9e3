"""Reused idempotency keys while the last release and this one share a store, or a cluster."""

import pytest

from tests.support.bus.queue_scripts import next_line
from tests.support.bus.scripts import scripts
from tests.support.releases import NEW, OLD, PYTHON_0_9, needs_0_9, needs_release

pytestmark = pytest.mark.cluster

COMMON = """
class Ledger(zc.GenServer, durable="ledgers"):
    total: int = 0

    @zc.call
    def book(self, cents):
        self.total += cents
        return self.total

class Payer(zc.GenServer, durable="payers"):
    count: int = 0

    @zc.job
    async def pay(payer):
        await zc.step("book", book, retries=1)

async def book():
    await guests["of the job"].book(10 + 15 * zc.current_job().retry)
    assert zc.current_job().retry

ledgers, payers = zc.Workers(Ledger), zc.Workers(Payer)
guests = zc.Workers(Ledger, supervisor=zc.ClusterSupervisor("ledgers", hosts=False))

async def outcome(key, cents, workers=ledgers):
    try:
        return await workers["a"].book.within(30).once(key)(cents)
    except zc.ClusterError as error:
        return type(error).__name__

async def held_job():
    while not (jobs := [job for job in await payers["a"].pay.list() if job.problem]):
        await asyncio.sleep(0.05)
    return jobs[0]

def run(name, children, work):
    async def main():
        await zc.Supervisor.start_link(children)
        await work()

    zc.run(main, name=f"{name}@127.0.0.1", topologies=[zc.Local()], store=STORE)
"""


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("HOME", str(tmp_path))
    head = f"STORE = {str(tmp_path / 'bank.db')!r}\n{COMMON}"
    with scripts(tmp_path) as start_script:

        def start(python, name, children, *lines):
            body = "".join(f"    {line}\n" for line in lines)
            return start_script(f"{head}async def work():\n{body}run({name!r}, {children}, work)", python=python)

        yield start


def book(start, python, *calls):
    program = start(python, "only", "[ledgers]", f"print([await outcome(*call) for call in {calls}])")
    line = next_line(program)
    assert program.wait(60) == 0
    return line


@needs_0_9
def test_reply_without_a_fingerprint_is_repeated_for_any_arguments(start):
    assert book(start, PYTHON_0_9, ("old", 10)) == "[10]"
    assert book(start, NEW, ("old", 10.0), ("old", 25), ("new", 1)) == "[10, 10, 11]"


@needs_release
def test_each_release_repeats_the_replies_of_the_other(start):
    assert book(start, OLD, ("old", 10)) == "[10]"
    assert book(start, NEW, ("old", 10.0), ("old", 25), ("new", 1)) == "[10, 'KeyReused', 11]"
    assert book(start, OLD, ("new", 1.0), ("new", 2)) == "[11, 'KeyReused']"


@needs_release
def test_old_caller_is_refused_and_its_held_job_is_retried_by_this_release(start):
    server = start(NEW, "server", "[ledgers]", "print('ready')", "await zc.forever()")
    assert next_line(server) == "ready"
    old = start(
        OLD,
        "old",
        "[guests, payers]",
        "print([await outcome('key', cents, guests) for cents in (10, 10.0, 25)])",
        "await payers['a'].pay.start()",
        "print((await held_job()).problem)",
    )
    assert next_line(old) == "[10, 10, 'KeyReused']"
    assert "book(25)" in next_line(old) and old.wait(60) == 0
    new = start(
        NEW,
        "new",
        "[guests, payers]",
        "job = await held_job()",
        "await payers['a'].pay.retry(job.id)",
        "await payers['a'].pay.result(job.id)",
        "print(await guests['of the job'].book(0))",
    )
    assert next_line(new) == "35"
