"""The checks of each feature in bus_features.py find a planted bug. test_bus_faults.py runs the campaign itself."""

import asyncio
from collections import Counter

import pytest

import zmqcluster as zc
from tests.simulation.bus import broadcast_faults
from tests.simulation.bus.bus_faults import BusCampaign, with_features
from tests.simulation.planted_bugs import search_from
from tests.support.bus.services import keeps_what_it_hands_back
from zmqcluster.bus.handlers.callbacks import BusCallback
from zmqcluster.bus.handlers.message_handler import MessageHandler
from zmqcluster.bus.services.caller import ServiceCaller
from zmqcluster.bus.services.instance import Offers, ServiceInstance
from zmqcluster.bus.services.streams import AsyncServiceStream, StreamBlock
from zmqcluster.bus.subscriptions import plan
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.core import TaskLoop
from zmqcluster.runtime.broadcasts.attendance import Inquiries
from zmqcluster.runtime.broadcasts.back_pressure.subscriber import Credits

pytestmark = pytest.mark.usefixtures("quiet")


def ignores_the_third_topic(topic, checked_filters=plan.checked_filters):
    return checked_filters(topic)[:2]


def retains_without_headers(bus, topic, value, *, retain, headers, publish=zc.AsyncBus.publish):
    return publish(bus, topic, value, retain=retain, headers=None if retain else headers)


async def calls_at_once(callback, reader, function, *_):
    async for message in TaskLoop(reader):
        await asyncio.wait([asyncio.create_task(callback.await_call(function, message))], timeout=1)
    return False


def ends_at_an_exception(callback, error):
    raise error


async def drops_its_backlog(handler, stop=MessageHandler.stop):
    handler.stop_calling()
    await stop(handler)


async def does_not_wait(handler):
    handler.start_stopping()


async def takes_an_error_for_the_end(stream, next_item=AsyncServiceStream.__anext__):
    try:
        return await next_item(stream)
    except zc.ClusterError:
        raise StopAsyncIteration from None


def leaves_late(block, leave=StreamBlock.leave):
    block.portal.call_soon(block.portal.loop.call_later, 2, leave, block)


def counts_each_program_once(inquiries, question, own_attendees=Inquiries._own_attendees):
    return Counter(set(own_attendees(inquiries, question)))


def protects_only_queue_groups(backlog, protect=Backlog.protect):
    if backlog.queue is not None:
        protect(backlog)


@pytest.mark.parametrize(
    ("feature", "owner", "method", "bug", "problem"),
    [
        ("topics", plan, "checked_filters", ignores_the_third_topic, "silent gap|not current"),
        ("headers", zc.AsyncBus, "publish", retains_without_headers, "wrong headers"),
        ("handlers", BusCallback, "await_for_each", calls_at_once, "overlap"),
        ("handlers", BusCallback, "_log_failure", ends_at_an_exception, "silent gap|not current"),
        ("handlers", MessageHandler, "stop", drops_its_backlog, "silent gap"),
        ("handlers", MessageHandler, "stop", does_not_wait, "late call"),
        ("services", AsyncServiceStream, "__anext__", takes_an_error_for_the_end, "false end"),
        ("services", StreamBlock, "leave", leaves_late, "outlived|not withdrawn"),
        ("services", ServiceCaller, "withdraw", lambda *_: None, "not withdrawn|outlived"),
        ("services", ServiceInstance, "_cancel", lambda *_: None, "outlived"),
        ("services", Offers, "_hand_back", keeps_what_it_hands_back, "ran twice"),
        ("presence", Inquiries, "on_down", lambda *_: None, "missed end"),
        ("presence", Inquiries, "_own_attendees", counts_each_program_once, "wrong subscribers"),
        ("waiting", Credits, "send_due", lambda *_: None, "stuck"),
        ("waiting", Backlog, "protect", protects_only_queue_groups, "dropped"),
    ],
)
@pytest.mark.always
def test_planted_bug_is_found(feature, owner, method, bug, problem, monkeypatch):
    monkeypatch.setattr(owner, method, bug)
    monkeypatch.setattr(broadcast_faults, "FAULTS_COUNT", 1)  # a short run is enough
    with pytest.raises(AssertionError, match=problem):
        for seed in search_from(0):
            broadcast_faults.run_seed(seed, kind=with_features(BusCampaign, feature))
