"""The command ``jobs``, with the workers that see its repairs."""

import asyncio
import json
from types import SimpleNamespace

import pytest

import zmqcluster as zc
from tests.support.durable.checkouts import ERROR, KIND, PLANS, Checkout, checkouts, listed, run_checkouts, start, world
from tests.support.running import run
from zmqcluster.core import encode
from zmqcluster.durable.jobs import host
from zmqcluster.durable.jobs.outcomes import EndedJob
from zmqcluster.durable.jobs.unstarted import cancel_unstarted
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.tools.commands import chosen_store
from zmqcluster.tools.commands.workers import jobs
from zmqcluster.tools.commands.workers.readable import ended_fields


@pytest.fixture
def shop(terminal, monkeypatch):
    """``shop.jobs`` runs the command in virtual time; beside the workers, unless it has ``--timeout``."""
    store = terminal.stores["shop"]

    def command(*arguments):
        def run_action(action):
            if "--timeout" in arguments:
                return run(lambda: action, store=store)
            return run_checkouts(store, lambda: action, 32)  # each node begins at the same time of day

        monkeypatch.setattr(chosen_store, "asyncio", SimpleNamespace(run=run_action))
        return terminal.run("jobs", KIND, *arguments, store="shop")

    world.reset()
    monkeypatch.setattr(jobs, "now_ms", lambda: wall_clock().unix_ms())
    return SimpleNamespace(
        jobs=command,
        start=lambda *plans, **key: run_checkouts(store, lambda: start(*plans, **key)),
        serve=lambda *work, **options: run_checkouts(store, *work, **options),
    )


def test_jobs_and_states_show_step_tries_and_error(shop, terminal):
    shop.start(*PLANS)
    for name in ("failed", "retrying"):
        [job] = terminal.lines("states", KIND, name, store="shop")[0]["jobs"]
        assert (job["status"], job["step"], job["error"]) == (name, "charge", ERROR)
    assert shop.jobs() == 0 and "1 failed, 1 retrying, 1 running, 1 sleeping, 1 suspended" in terminal.err
    assert "step 'charge', tries: 1" in terminal.out and f"ConnectionError: {ERROR}" in terminal.out
    assert shop.jobs("--id", job["id"]) == 0 and "done       'mail'" in terminal.out
    assert shop.jobs("failed", "--id", job["id"]) == 1
    assert terminal.run("jobs", "misspelt") == 1 and "no state of the kind" in terminal.err


def test_a_repeated_command_repairs_once_and_says_that_it_is_queued(shop, terminal):
    shop.start("failed", "suspended")
    for timeout, code in (("0", 0), ("1", 1)):
        assert shop.jobs("--retry", "--timeout", timeout) == code and "1 queued" in terminal.err
        assert shop.jobs("--send", "approval", "--value", "false", "--all", "--timeout", timeout) == code

    async def delay_the_repetitions():
        store, seen = terminal.stores["shop"], set()
        for letter in [each async for each in store.letters(KIND)]:
            if letter.to in seen:
                await store.replace_letter(letter, letter._replace(due_ms=wall_clock().unix_ms() + 10_000))
            seen.add(letter.to)

    run(delay_the_repetitions)
    assert shop.serve() == [("failed", "failed"), ("suspended", "suspended")]
    assert (len(world.charges), world.answers) == (2, [False])
    assert terminal.lines("mail", "--json", store="shop") == []


def test_a_retry_after_a_compensation_is_refused_without_a_step(shop, terminal):
    shop.start("failed", "compensated")
    world.is_down = False
    assert shop.jobs("--retry") == 1 and "--from-step" in terminal.out
    assert "1 refused" in terminal.err and "1 delivered" in terminal.err
    assert shop.jobs("--retry", "--from-step", "mail") == 1 and "with --repeat" in terminal.out
    assert shop.jobs("--retry", "--from-step", "mail", "--repeat") == 0 and shop.serve() == []


def test_the_refusal_of_a_worker_is_printed_and_not_left_parked(shop, terminal, monkeypatch):
    shop.start("failed")
    monkeypatch.setattr(Checkout, "once_window_s", 1, raising=False)
    assert shop.jobs("--retry") == 1 and "retry refused" in terminal.out and "--force" in terminal.out
    assert terminal.lines("mail", "--json", store="shop") == []
    assert shop.jobs("--retry", "--force") == 0


def test_one_command_retries_more_jobs_than_a_worker_may_have(shop, terminal, monkeypatch):
    shop.start(*["failed"] * 7, "sleeping", key="busy")
    world.is_down = False
    for limit, outcome in ((1, "7 skipped"), (3, "7 delivered")):
        for module in (host, jobs):
            monkeypatch.setattr(module, "JOBS_MAX", limit)
        assert shop.jobs("--retry") == (limit == 1) and outcome in terminal.err
    assert shop.serve() == [("busy", "sleeping")] and len(world.charges) == 14


def test_held_jobs_are_accepted(shop):
    async def deploy():
        await start("napping")
        world.subject = "reworded"
        await asyncio.sleep(110)
        return await listed(status="held")

    assert shop.serve(deploy) == [("napping", "waiting")]
    assert shop.jobs("--accept", "--timeout", "0") == 0 and shop.serve(wait_s=300) == []


def test_jobs_whose_method_is_gone_are_cancelled_and_failed_ones_only_by_name(shop, terminal, monkeypatch):
    shop.start("failed", "running", "suspended")
    for name in ("pay", "former_pay"):
        monkeypatch.delattr(Checkout, name)
    monkeypatch.setattr(Checkout._durable, "has_jobs", False)
    assert shop.jobs("--status", "held") == 0 and "has no job 'pay'" in terminal.out
    assert shop.jobs("--method", "pay", "--cancel", "--all") == 0 and shop.serve() == [("failed", "failed")]
    assert shop.jobs("--status", "failed", "--cancel", "--all") == 0 and "discard delivered" in terminal.out
    assert shop.serve() == []
    assert terminal.run("indexes", store="shop") == 0 and terminal.out.endswith(": complete\n")


@pytest.mark.parametrize(
    "wrong", ["--cancel", "--force", "--value 1", "--retry --status running", "--send a --value False", "--method="]
)
def test_wrong_arguments_change_nothing(shop, wrong):
    shop.start("failed")
    assert shop.jobs(*wrong.split()) == 2 and len(world.charges) == 1


def enqueue(terminal, **delays_s):
    """Store the start of a job for each key, while no node runs the workers."""

    async def main():
        for key, delay_s in delays_s.items():
            await checkouts[key].pay.start.enqueue.after(delay_s)("done")

    run(main, store=terminal.stores["shop"])


def test_starts_that_are_letters_are_listed_and_cancelled_without_a_node(shop, terminal):
    enqueue(terminal, first=0, second=0, later=3_600, last=3_600)
    assert shop.jobs("--timeout", "0") == 0 and terminal.err == "2 delayed, 2 pending\n"
    assert shop.jobs("later", "--json", "--timeout", "0") == 0
    job = json.loads(terminal.out)
    assert (job["name"], job["status"], job["attempt"]) == ("pay", "delayed", 0)
    assert shop.jobs("--cancel", "--all", "--method", "other", "--timeout", "1") == 0
    assert "no job matches" in terminal.err
    for selection in (["--id", job["id"]], ["first"], ["--status", "delayed", "--all"]):
        assert shop.jobs(*selection, "--cancel", "--timeout", "1") == 0 and terminal.err.count("1 cancelled") == 1
    assert shop.jobs("--timeout", "0") == 0 and terminal.err == "3 cancelled, 1 pending\n"

    assert shop.jobs("later", "--id", job["id"]) == 0 and "cancelled  never ran" in terminal.out
    assert shop.jobs("second") == 0 and terminal.err == "1 done\n"
    assert terminal.lines("mail", "--json", store="shop") == []


def test_a_cancelled_duplicate_does_not_keep_the_first_start_from_running(shop, terminal):
    async def enqueue_twice():
        await asyncio.sleep(1)  # the clock begins at 0, and no letter sorts before that
        for delay_s in (10, 20):
            await checkouts["twice"].pay.start.enqueue.once("order 7").after(delay_s)("done")

    run(enqueue_twice, store=terminal.stores["shop"])
    assert shop.jobs("--json", "--timeout", "0") == 0
    first, second = (json.loads(line)["id"] for line in terminal.out.splitlines())
    assert shop.jobs("--id", second, "--cancel", "--timeout", "1") == 0
    assert shop.jobs("twice", "--id", first) == 0 and terminal.err == "1 done\n"


def test_held_starts_are_listed_with_their_problem_and_cancelled(shop, terminal, monkeypatch):
    enqueue(terminal, stuck=0)
    enqueue(terminal, stuck=0)
    monkeypatch.delattr(Checkout, "pay.start")
    assert shop.jobs("--status", "held") == 0 and terminal.err == "2 held\n" and "NoSuchMethod" in terminal.out
    assert shop.jobs("--status", "held", "--cancel", "--all") == 0
    assert shop.jobs("stuck", "--status", "cancelled") == 0 and terminal.out.count("never ran") == 2


def test_a_start_that_its_worker_takes_first_is_cancelled_as_a_job(shop, terminal, monkeypatch):
    async def cancel_late(*arguments):
        await asyncio.sleep(100)
        return await cancel_unstarted(*arguments)

    run(lambda: checkouts["quick"].pay.start.enqueue.after(60)("sleeping"), store=terminal.stores["shop"])
    monkeypatch.setattr(jobs, "cancel_unstarted", cancel_late)
    assert shop.jobs("--status", "delayed", "--cancel", "--all") == 0 and "cancel delivered" in terminal.out
    assert shop.serve() == []


def test_ended_jobs_are_shown_by_their_key(shop, terminal, monkeypatch):
    shop.start("failed", "failed", "done", key="k")
    assert shop.jobs("k", "--status", "failed", "--json") == 0
    retried, discarded = (json.loads(line)["id"] for line in terminal.out.splitlines())
    world.is_down = False
    assert shop.jobs("k", "--id", retried, "--retry") == shop.jobs("k", "--id", discarded, "--cancel") == 0
    assert shop.jobs("k") == 0 and terminal.err == "1 discarded, 2 done\n"
    assert shop.jobs("k", "--id", retried) == 0 and "attempts: 2" in terminal.out and ERROR in terminal.out
    assert shop.jobs() == 0 and terminal.err == "no job matches\n"
    assert shop.jobs("--status", "done") == shop.jobs("k", "--status", "done", "--cancel") == 2
    monkeypatch.setattr(jobs, "ENDED_MAX", 1)
    assert shop.jobs("k") == 0 and terminal.out.count("'k'") == 1 and "--status done" in terminal.err
    assert shop.jobs("k", "--status", "done") == 0 and terminal.err == "2 done\n"


def test_secrets_in_a_result_are_masked():
    result = encode({"receipt": 7, "api_key": "hunter2", "url": "https://ann:hunter2@example.org"})
    fields = ended_fields(EndedJob(zc.JobInfo("1", "pay", "done", 1, 1), "pay", 2, result))
    assert fields["result"]["receipt"] == 7 and "hunter2" not in str(fields)


class Payer(zc.GenServer, durable="payers with reused keys"):
    paid: list[int] = []

    @zc.call
    def book(self, cents):
        self.paid.append(cents)
        return self.paid

    @zc.job
    async def pay(payer):
        async def book():
            await payer.book(10 + zc.current_job().retry)
            assert zc.current_job().retry

        await zc.step("book", book, retries=1)


@pytest.mark.parametrize(
    ("arguments", "paid"),
    [(["--accept"], [10]), (["--status", "held", "--retry"], [10, 11]), (["--retry", "--id"], [10, 11])],
)
def test_a_job_that_is_held_for_a_reused_key_is_shown_and_decided(shop, terminal, monkeypatch, arguments, paid):
    payers, store = zc.Workers(Payer), terminal.stores["shop"]

    def serve(work):
        async def main():
            await zc.Supervisor.start_link([payers])
            result = await work()
            await asyncio.sleep(30)
            return result

        return run(main, store=store)

    def command(*arguments):
        return terminal.run("jobs", "payers with reused keys", *arguments, "--timeout", "0", store="shop")

    monkeypatch.setattr(chosen_store, "asyncio", SimpleNamespace(run=lambda action: run(lambda: action, store=store)))
    job_id = serve(lambda: payers["a"].pay.start())
    assert command() == 0 and "The new call is book(11)" in terminal.out
    assert command("--retry") == 0 and "no job matches" in terminal.err  # it is for failed jobs
    assert command(*arguments, *[job_id] * ("--id" in arguments)) == 0 and "1 queued" in terminal.err
    serve(lambda: payers["a"].pay.result(job_id))
    assert serve(lambda: payers["a"].book(0)) == [*paid, 0]
