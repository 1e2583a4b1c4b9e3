"""Under random faults, subscribers get broadcasts in order, with a Lagged for each gap. See broadcast_faults.py."""

from collections.abc import Iterable, Sequence

import pytest

from tests.simulation.bus.broadcast_faults import run_seed, run_seeds
from tests.simulation.planted_bugs import search_from
from zmqcluster.cluster.groups.handle import GroupRoutes
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.otp.registry_table import PartitionTable
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import FirstBroadcasts
from zmqcluster.runtime.broadcasts.protocol.interest import OwnInterest, ToldInterest
from zmqcluster.runtime.broadcasts.protocol.ledger import Ledger
from zmqcluster.runtime.broadcasts.protocol.notices import LISTED, Dropped, Filter

pytestmark = pytest.mark.usefixtures("quiet")


def test_faults_then_each_subscriber_has_the_order_and_knows_each_gap(seeds: Sequence[int]) -> None:
    run_seeds(seeds)


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    run_seeds(soak_seeds)


def test_seed_is_replayed_exactly(capsys: pytest.CaptureFixture[str]) -> None:
    run_seed(3, prints=True)
    first = capsys.readouterr().out
    run_seed(3, prints=True)
    assert "node_up" in first and capsys.readouterr().out == first


def drops_are_not_reported(patch):
    notify = Link.notify
    patch.setattr(Link, "notify", lambda link, notice, *rest: type(notice) is Dropped or notify(link, notice, *rest))


def drops_are_counted_twice(patch):
    notify = Link.notify

    def notify_of_more(link, notice, *rest):
        notify(link, Dropped(notice.scope, notice.key, notice.count * 2) if type(notice) is Dropped else notice, *rest)

    patch.setattr(Link, "notify", notify_of_more)


def report_passes_the_queue(patch):
    close_gaps, notify = Link.close_gaps, Link.notify
    patch.setattr(Link, "close_gaps", lambda link, at_once=False: close_gaps(link, at_once=True))
    patch.setattr(Link, "notify", lambda link, notice, publisher=None: notify(link, notice))


def gap_never_ends(patch):
    patch.setattr(Link, "close_gaps", lambda link, at_once=False: None)


def reconnect_is_not_reported(patch):
    on_total = Ledger.on_total
    patch.setattr(Ledger, "on_total", lambda *arguments: on_total(*arguments)[:0])


def restart_is_taken_for_a_first_connection(patch):
    patch.setattr("zmqcluster.runtime.broadcasts.protocol.ledger._reports", lambda *_, **__: [])


def first_broadcasts_are_not_sent(patch):
    patch.setattr(FirstBroadcasts, "meant_for", lambda *_: [])


def first_broadcasts_are_only_reported(patch):
    patch.setattr("zmqcluster.runtime.broadcasts.publishing.SCOPE_BYTES_MAX", 0)


def group_forgets_a_node_that_returns(patch):
    patch.setattr(GroupRoutes, "_has_unknown_members", lambda *_: False)


def unsubscribe_overtakes_a_subscribe(patch):
    want = OwnInterest.want

    def want_without_cancelling_the_withdrawal(interest, scope, wanted, now_s):
        return wanted not in interest._scopes[scope].filters and want(interest, scope, wanted, now_s)

    patch.setattr(OwnInterest, "want", want_without_cancelling_the_withdrawal)


def restart_forgets_the_subscriptions(patch):
    on_publishes, seen = OwnInterest.on_publishes, set()

    def assume_that_it_has_them(interest, node, scope):
        on_publishes(interest, node, scope)
        if (interest, node, scope) in seen and scope in interest._scopes and interest._scopes[scope].is_routed:
            interest._scopes[scope].told[node] = ToldInterest(LISTED, 0, {Filter("any change"): None})
        seen.add((interest, node, scope))

    patch.setattr(OwnInterest, "on_publishes", assume_that_it_has_them)


def one_that_leaves_cuts_off_the_rest(patch):
    remove = PartitionTable._remove_numbers

    def release_at_once(table, key, numbers):
        remove(table, key, numbers)
        topics = table.on_change.func.__self__
        if topics.subscribers and topics.subscribers.is_routed and type(key) is str:
            topics.driver.interest.release(topics.scope, Filter(key))

    patch.setattr(PartitionTable, "_remove_numbers", release_at_once)


def filters_are_never_withdrawn(patch):
    patch.setattr(OwnInterest, "release", lambda *_: None)


def skipped_broadcasts_are_not_reported(patch):
    patch.setattr(Topics, "report_skipped", lambda *_: None)


@pytest.mark.parametrize(
    ("plant", "problem", "seed"),
    [
        (drops_are_not_reported, "silent gap", 2),
        (drops_are_counted_twice, "wrong count", 2),
        (report_passes_the_queue, "silent gap", 2),
        (gap_never_ends, "no recovery|lacks the end", 2),
        (reconnect_is_not_reported, "silent gap", 0),
        (restart_is_taken_for_a_first_connection, "silent gap", 1),
        (first_broadcasts_are_not_sent, "silent gap", 0),
        (first_broadcasts_are_only_reported, "false alarm", 0),
        (unsubscribe_overtakes_a_subscribe, "no recovery|silent gap", 2),
        (restart_forgets_the_subscriptions, "no recovery|silent gap", 1),
        (one_that_leaves_cuts_off_the_rest, "no recovery|silent gap", 1),
        (filters_are_never_withdrawn, "unwanted traffic", 0),
        (skipped_broadcasts_are_not_reported, "silent gap", 2),
        (group_forgets_a_node_that_returns, "silent gap.*screens", 0),
    ],
)
@pytest.mark.always
def test_planted_bug_is_found(plant, problem, seed, monkeypatch):
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=problem):
        run_seeds(search_from(seed))
