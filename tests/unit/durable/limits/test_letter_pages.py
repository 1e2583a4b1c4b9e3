"""A limit handles a page of letters as one message, and grants after it."""

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.durable.limits.backlog import PermitBacklog
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.durable.mail.letter import post
from zmqcluster.durable.state.saved_state import own_state

pages = zc.Limit("unit-pages", running=1)
BEGUN = []


class Sender(zc.GenServer, durable="senders of pages"):
    @zc.call
    def begin(self, priorities, has_misfit=False):
        for priority in priorities:
            self.run.start(priority)
        if has_misfit:
            post(own_state("post"), key_of_limit(pages.name), "of_a_later_release", (), {})

    @zc.job(limit=lambda priority: pages(priority=priority))
    async def run(sender, priority):
        BEGUN.append(priority)


senders = zc.Workers(Sender)


@pytest.fixture(autouse=True)
async def tree(node):
    await zc.Supervisor.start_link([senders, pages])
    await senders["first"].begin([0, 0])
    await asyncio.sleep(1)
    BEGUN.clear()


async def test_the_first_letter_of_a_page_does_not_take_the_free_slot():
    await senders["a"].begin([1, 3, 2])
    await asyncio.sleep(1)
    assert BEGUN == [3, 2, 1]


async def test_a_grant_follows_a_page_whose_last_letter_is_held():
    await senders["a"].begin([1], has_misfit=True)
    await asyncio.sleep(0.1)
    assert BEGUN == [1]


async def test_a_letter_that_fails_loses_and_repeats_no_other(monkeypatch):
    add, failures = PermitBacklog.add, [MemoryError]

    def add_and_fail(backlog, request):
        add(backlog, request)
        if request.priority == 3 and failures:
            raise failures.pop()

    monkeypatch.setattr(PermitBacklog, "add", add_and_fail)
    await pages.set(running=0)
    await senders["a"].begin([1, 2, 3, 4])
    await asyncio.sleep(60)
    assert not failures and (await pages.status()).backlog == 4
    await pages.reset()
    await asyncio.sleep(1)
    assert BEGUN == [4, 3, 2, 1]


async def test_forgotten_jobs_take_nothing_from_the_rate():
    await pages.set(running=0, rate=(1, 60.0))
    await senders["a"].begin([2] * 50)
    await senders["b"].begin([1])
    await zc.forget("senders of pages", "a")
    await pages.reset("running")
    await asyncio.sleep(5)
    assert BEGUN == [1]
