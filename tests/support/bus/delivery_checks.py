"""The promise of the Bus, as checks of a record. The simulated campaign and that of real processes share them.

A subscription is *owed* each message that a Bus publishes during its block, or within ``past_s`` before it. The start
of a program is no exception. Each check begins its error with the words on the left:

    wrong attribute   a message has its publisher's name and time, and one number, which rises in the publisher's order
    wrong headers     it has the headers with which it was published
    out of order      the messages of a publisher arrive in its order, also between the topics of one subscription
    repeated          they arrive once; only a retained value comes again, after a gap
    stale             a retained value never follows a newer message; with ``latest``, not that of a present publisher
    too old           nothing arrives that is older than ``replay_s`` and ``past_s`` allow
    needless loss     an owed message is missing only with an excuse: see ``Flow.excuses``
    silent gap        a gap of its publisher stands in its place
    false alarm       each gap has the cause of some excuse, and names a publisher that has this excuse
    wrong count       the counts of the gaps are at most what is missing
    not current       in the end all have the retained values or newer ones; with ``latest``, the newest of each topic
    not the latest    with ``latest``, an outage is followed by one message of each topic
    handled twice, silent loss    one member of a queue gets a message, or some member gets a gap
    failed close      a close names only programs that a fault has kept away, and waits for those known to live
    overlap           a handler is called for one message at a time
    late call         and no longer once its stop has returned

The end of a publisher is no excuse if its close has *vouched* for the subscriber: that program was known to live, and
the close has not named it as unreached. A crash and the stop of ``zc.run`` vouch for nobody.

A handler is owed the same, although its function raises. Its graceful stop loses nothing that had arrived.

A broadcast of a PubSub has a weaker promise: it is not sent again, and the start of a subscriber is an exception. If
its publisher confirms a subscription late, the gap for what it has skipped precedes only the next message of the same
topic.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise, product
from math import inf

from tests.support.bus.delivery_record import Arrival, Gap, Life, Pair, Published, Subscription
from zmqcluster.support.constants import LONG_ENVELOPE_BYTES

RETURN_S = 10.0  # no publisher is reported as unreachable earlier
REDIAL_S = 3.0  # a client that has not dialled again by then counts as crashed
READING_S_MAX = 5.0  # from the arrival of a gap until its reader meets it
CLOSE_WAIT_S_MIN = 8.0  # a close waits for about ten seconds
RECONNECT_S = 4.0  # from the end of a fault until each program has dialled again
ROUNDING_S = 0.001
STARTING_S = 10.0  # for so long, a node keeps its first broadcasts for those that it has yet to meet


@dataclass
class Checks:
    """The record of one run, which has ended at ``end_s``.

    Args:
        calm_s: without a fault, several round trips take less.
        link_bytes: a link that holds less is not full.
    """

    lives: Sequence[Life]
    subscriptions: Sequence[Subscription]
    end_s: float
    calm_s: float
    link_bytes: int

    @cached_property
    def pairs(self) -> dict[tuple[Life, Life], Pair]:
        return {(one, other): Pair(one, other, self.calm_s) for one in self.lives for other in self.lives}

    def run(self) -> None:
        self.check_attributes()
        for subscription in self.subscriptions:
            self.check_headers(subscription)
            if subscription.is_handler:
                _check_calls(subscription)
        of_topics = [each for each in self.subscriptions if each.option != "queue"]
        for subscription in of_topics:
            _check_order(subscription)
            _check_repeats(subscription)
            if subscription.option == "latest":
                _check_other_publishers(self, subscription)
        for subscription in of_topics:
            self.check_subscription(subscription)
        self.check_queue(each for each in self.subscriptions if each.option == "queue" and each.has_survived)
        for life in self.lives:
            self.check_close(life)

    def is_known_to_live(self, life: Life, publisher: Life) -> bool:
        """In the publisher's close: by a recent session, the lock of its name, or the word of a connected peer."""
        if life.open_until_s < publisher.ended_s:
            return False
        recent_s = publisher.closing_s - CLOSE_WAIT_S_MIN
        sessions = publisher.sessions[life]
        if self.pairs[publisher, life].met_s < inf and any(each.down_s > recent_s for each in sessions):
            return True
        if life.host is not None and life.host == publisher.host:
            return any(each.done_s < publisher.closing_s for each in life.published[:1])
        relays = [each for each in self.lives if each.is_relay and self.pairs[publisher, each].has_goodbye]
        span = (publisher.closing_s - self.calm_s, publisher.ended_s + self.calm_s)
        return any(not self.pairs[life, each].has_break(*span) for each in relays)

    def has_vouched(self, publisher: Life, subscriber: Life) -> bool:
        is_reached = publisher.unreached is not None and subscriber.name not in publisher.unreached
        return is_reached and self.is_known_to_live(subscriber, publisher)

    def check_close(self, publisher: Life) -> None:
        for name in publisher.unreached or ():
            lives = [each for each in self.lives if each.name == name and each.started_s < publisher.ended_s]
            is_excused = any(self.may_be_unreached(each, publisher) for each in lives or [publisher])
            times = f"{publisher.closing_s:.3f} to {publisher.ended_s:.3f} s"
            assert is_excused, f"failed close: that of {publisher} ({times}) has named {name}"

    def may_be_unreached(self, life: Life, publisher: Life) -> bool:
        """Return whether a close may name a program: it has stayed away, or has returned too late for a message."""
        is_neighbour = life is not publisher and life.host is not None and life.host == publisher.host
        if life.ended_s < publisher.ended_s and not self.pairs[life, publisher].has_goodbye and not is_neighbour:
            return True
        is_away = _may_be_away(life, publisher)
        has_waited = publisher.ended_s - publisher.closing_s >= CLOSE_WAIT_S_MIN
        if is_away and (has_waited or life is publisher or not self.is_known_to_live(life, publisher)):
            return True
        was_absent = self.pairs[publisher, life].has_break(publisher.closing_s, publisher.ended_s)
        flows = [Flow(self, publisher, each) for each in self.subscriptions if each.life is life]
        has_lost_message = any(each.may_have_lost_in_close() for each in flows)
        return was_absent and (has_lost_message or self.may_have_lost_task(life, publisher))

    def may_have_lost_task(self, life: Life, publisher: Life) -> bool:
        """The last close of a node also answers for the queue group of bus_waiting.py, which has a scope of its own."""
        pair = self.pairs[publisher, life]
        trouble = pair.trouble_at(publisher.closing_s)
        since_s = trouble.from_s if trouble else publisher.closing_s
        return life.has_worker and len(pair.breaks) > 1 and any(each >= since_s for each in publisher.tasks_s)

    def replayed_count(self) -> int:
        """Return how many messages have arrived for which their publisher had no session, apart from its start."""
        flows = (Flow(self, life, each) for life, each in product(self.lives, self.subscriptions))
        return sum(len(flow.replayed) for flow in flows)

    def check_no_gaps(self, *options: str) -> None:
        """The only exception is the past of a publisher that has stopped just as it was asked."""
        for subscription in self.subscriptions:
            if subscription.option not in options:
                continue
            stopped = [each.name for each in self.lives if self.has_withheld_past(each, subscription)]
            for gap in subscription.gaps:
                assert gap.publisher in stopped, f"false alarm: {subscription} got {gap}"

    def has_withheld_past(self, publisher: Life, subscription: Subscription) -> bool:
        """A publisher that stops just as it is asked leaves open whether its past has any message."""
        is_stopping = publisher.open_until_s - self.calm_s < subscription.asked_s < publisher.ended_s + self.calm_s
        return subscription.past_s > 0 and is_stopping

    def check_attributes(self) -> None:
        numbers: dict[Published, int] = {}
        for subscription in self.subscriptions:
            for arrival in subscription.arrivals:
                is_right = self.has_right_attributes(arrival, subscription)
                assert is_right, f"wrong attribute: {subscription} got {arrival}"
                if arrival.number is not None:
                    number = numbers.setdefault(arrival.message, arrival.number)
                    assert number == arrival.number, f"wrong attribute: {arrival} had the number {number} elsewhere"
        by_name = sorted(numbers, key=lambda each: (each.life.name, numbers[each]))
        for one, other in pairwise(by_name):
            if one.life.name == other.life.name:
                is_in_order = numbers[one] < numbers[other] and one.began_s < other.done_s
                assert is_in_order, f"wrong attribute: {one} has the number {numbers[one]}, {other} {numbers[other]}"

    def has_right_attributes(self, arrival: Arrival, subscription: Subscription) -> bool:
        message = arrival.message
        if not subscription.matches(message.topic) or (arrival.retained and not message.is_retained):
            return False
        has_no_stamp = arrival.number is None and arrival.time_s is None
        if subscription.option == "queue" and has_no_stamp:  # a member may have handed it over
            return True
        if arrival.publisher != message.life.name:
            return False
        if message.is_of_pubsub:
            return has_no_stamp
        if arrival.number is None or arrival.time_s is None:
            return False
        return message.began_s - self.calm_s <= arrival.time_s <= arrival.read_s + self.calm_s

    def check_headers(self, subscription: Subscription) -> None:
        for arrival in subscription.arrivals:
            message = arrival.message
            headers = {} if message.is_of_pubsub else message.headers
            assert arrival.headers == headers, f"wrong headers: {subscription} got {message} with {arrival.headers}"

    def check_subscription(self, subscription: Subscription) -> None:
        flows = [Flow(self, life, subscription) for life in self.lives]
        for flow in flows:
            flow.check_ages()
            flow.check_retained_values()
            if subscription.option == "latest":
                flow.check_latest()
            else:
                flow.check_losses()
        for gap in subscription.gaps:
            is_excused = any(flow.excuses_gap(gap) for flow in flows if gap.may_be_of(flow.publisher))
            assert is_excused, f"false alarm: {subscription} got {gap}"
        if subscription.option == "plain":  # the others also count the retained values that they skip
            _check_counts(subscription, flows)

    def check_queue(self, members: Iterable[Subscription]) -> None:
        """Check that the queue accounts for all that was published since these members began."""
        queue = [each for each in self.subscriptions if each.option == "queue"]
        handled = Counter(arrival.message for each in queue for arrival in each.arrivals)
        assert max(handled.values(), default=1) == 1, f"handled twice: {handled.most_common(1)}"
        lagged_s = max((gap.read_s for each in queue for gap in each.gaps), default=-inf)
        for member, life in product(members, self.lives):
            for message in Flow(self, life, member).owed_to_queue():
                is_accounted_for = message in handled or message.began_s <= lagged_s
                assert is_accounted_for, f"silent loss: the queue of {member} lacks {message}"


def _may_be_away(life: Life, publisher: Life) -> bool:
    """Return whether a fault may still separate them at the publisher's end."""
    faults = (*life.faults, *publisher.faults)
    return any(each.overlaps(publisher.ended_s - RECONNECT_S, publisher.ended_s) for each in faults)


def _check_counts(subscription: Subscription, flows: Sequence[Flow]) -> None:
    """Only a full link counts exactly."""
    told_count = sum(each.lost_count for each in subscription.gaps)
    is_exact = subscription.has_survived and all(each.cause == "slow" and each.lost_count for each in subscription.gaps)
    lost_min = sum(len(flow.lost) for flow in flows if is_exact and flow.publisher.ended_s == inf)
    lost_max = sum(len(flow.missing) for flow in flows)
    problem = f"wrong count: {subscription} lost {lost_min} to {lost_max}, and was told of {told_count}"
    assert lost_min <= told_count <= lost_max, problem


def _check_calls(handler: Subscription) -> None:
    for returned_s, following in zip(handler.returned_s, handler.arrivals[1:], strict=False):
        assert returned_s <= following.read_s, f"overlap: {handler} got {following.message} during another call"
    last_s = max((each.read_s for each in handler.got), default=-inf)
    assert last_s <= handler.stopped_s, f"late call: {handler} got {handler.got[-1]} after {handler.stopped_s:.3f} s"
    if handler.has_drained:
        returned_count = sum(each <= handler.stopped_s for each in handler.returned_s)
        assert returned_count == len(handler.arrivals), f"late call: {handler} ran on after {handler.stopped_s:.3f} s"


def _check_order(subscription: Subscription) -> None:
    """The callers of a Bus share its order. With ``latest``, only each topic has an order."""
    last: dict[object, Arrival] = {}
    seen: set[Published] = set()
    for arrival in subscription.arrivals:
        if arrival.retained:
            continue
        message = arrival.message
        assert message not in seen, f"repeated: {subscription} got {message} again"
        seen.add(message)
        caller = None if arrival.number is not None else message.caller
        key = (message.life, caller, message.topic if subscription.option == "latest" else None)
        if before := last.get(key):
            assert _is_newer(arrival, before), f"out of order: {subscription} got {message} after {before.message}"
        last[key] = arrival


def _is_newer(arrival: Arrival, other: Arrival) -> bool:
    if arrival.number is None or other.number is None:
        return arrival.message.serial > other.message.serial
    return arrival.number > other.number


def _check_repeats(subscription: Subscription) -> None:
    last: dict[object, Arrival] = {}
    since_gap: set[Published] = set()
    for arrival in subscription.got:
        if isinstance(arrival, Gap):
            since_gap.clear()
            continue
        message = arrival.message
        key = (message.life, None if arrival.number is not None else message.caller, message.topic)
        if key in last and last[key].message is message:
            assert arrival.retained and message not in since_gap, f"repeated: {subscription} got {message} again"
        elif key in last:
            assert _is_newer(arrival, last[key]), f"stale: {subscription} got {message} after {last[key].message}"
        last[key] = arrival
        since_gap.add(message)


def _check_other_publishers(checks: Checks, subscription: Subscription) -> None:
    """For ``latest``. Only messages with a time can be compared, and a publisher that has gone does not count."""
    newest_s: dict[str, dict[Life, float]] = defaultdict(dict)  # by topic and publisher
    for arrival in subscription.arrivals:
        message = arrival.message
        if arrival.time_s is None:
            continue
        for life, time_s in newest_s[message.topic].items():
            if arrival.retained and arrival.time_s < time_s:
                was_away = _may_count_as_gone(checks, life, subscription, arrival.read_s)
                has_gone = was_away or life.open_until_s <= arrival.read_s or life.ended_s <= arrival.read_s
                assert has_gone, f"stale: {subscription} got {message} after a newer one of another publisher"
        newest_s[message.topic][message.life] = arrival.time_s


def _may_count_as_gone(checks: Checks, publisher: Life, subscription: Subscription, read_s: float) -> bool:
    """It had been out of reach for RETURN_S, or for REDIAL_S after a reset, when what is read now arrived."""
    pair = checks.pairs[publisher, subscription.life]
    resets_s = [each.from_s for each in publisher.faults if each.to_s - each.from_s < ROUNDING_S]
    for from_s, to_s in pair.breaks[1:]:  # the first is the time before they met
        away_s = REDIAL_S if any(abs(from_s - reset_s) < pair.calm_s for reset_s in resets_s) else RETURN_S
        returned_s = pair.settled_s(to_s)
        if from_s + away_s <= min(returned_s, read_s) + pair.calm_s and read_s <= returned_s + READING_S_MAX:
            return True
    return False


class Flow:
    """The messages of one publisher for one subscription."""

    def __init__(self, checks: Checks, publisher: Life, subscription: Subscription) -> None:
        self.checks = checks
        self.publisher = publisher
        self.subscription = subscription
        self.pair = checks.pairs[publisher, subscription.life]
        self.is_vouched_for = checks.has_vouched(publisher, subscription.life)
        topics = set(filter(subscription.matches, publisher.topics))
        until_s = min(subscription.left_s, subscription.life.ended_s)
        self.messages = [each for each in publisher.published if each.topic in topics and each.began_s <= until_s]
        self.arrivals = [each for each in subscription.arrivals if each.message.life is publisher]
        self.received = {each.message for each in self.arrivals}

    # --- what is owed

    def is_owed(self, message: Published) -> bool:
        subscription = self.subscription
        if message.done_s == inf:
            return False
        if message.is_of_pubsub:
            has_waited_for_it = subscription.entered_s < self.publisher.started_s and self.pair.met_s < inf
            is_met = has_waited_for_it or message.began_s > self.pair.met_s + self.pair.calm_s
            return is_met and message.began_s > subscription.entered_s
        if message.began_s > subscription.entered_s:
            return True
        is_running = self.publisher.ended_s > self.pair.settled_s(subscription.entered_s)
        return is_running and message.began_s > subscription.entered_s - subscription.past_s + ROUNDING_S

    def owed_to_queue(self) -> Iterator[Published]:
        """A queue must account for a publisher that its member's node has met."""
        if self.pair.met_s < inf and self.is_end_due():
            yield from filter(self.is_owed, self.messages)

    def is_end_due(self) -> bool:
        """Return whether the subscription must know by now if the last messages are lost."""
        if self.publisher.ended_s == inf or self.pair.has_goodbye or not self.pair.breaks:
            return True
        lost_s = self.pair.breaks[-1].from_s
        if lost_s == -inf and self.pair.seen:  # paused in the handshake, it saw the session only after the publisher
            lost_s = self.pair.seen[-1].up_s
        reported_s = lost_s + max(RETURN_S, self.subscription.replay_s)
        return max(reported_s, self.publisher.ended_s + RETURN_S) + 2 * self.pair.calm_s < self.checks.end_s

    @cached_property
    def earliest_s(self) -> float:
        """No earlier message concerns the subscription. In a trouble, neither end can tell its start exactly."""
        asked_s = self.subscription.asked_s
        begin_s = asked_s - self.subscription.past_s - self.pair.calm_s
        trouble = self.pair.trouble_at(asked_s)
        if trouble is None:
            return begin_s
        faults = [each for each in (*self.publisher.faults, *self.subscription.life.faults) if each.overlaps(*trouble)]
        return begin_s - sum(each.to_s - each.from_s for each in faults)

    @cached_property
    def missing(self) -> list[Published]:
        """Those that may concern the subscription, and have not arrived in their turn."""
        in_turn = {each.message for each in self.arrivals if not each.retained}
        return [each for each in self.messages if each not in in_turn and each.done_s >= self.earliest_s]

    @cached_property
    def lost(self) -> list[Published]:
        return [each for each in self.messages if each not in self.received and self.is_owed(each)]

    @cached_property
    def replayed(self) -> list[Published]:
        in_turn = [each.message for each in self.arrivals if not each.retained]
        return [each for each in in_turn if self.resumed_s(each) is not None]

    def settled_s(self, message: Published) -> float:
        """Return by when a message has arrived, if it ever does."""
        due_s = max(message.began_s, self.subscription.entered_s)
        settled_s = self.pair.settled_s(due_s)
        if settled_s == inf and self.is_vouched_for:
            subscriber = self.subscription.life
            return self.checks.pairs[subscriber, subscriber].settled_s(max(due_s, self.publisher.ended_s))
        return settled_s

    # --- excuses

    def excuses(self, message: Published) -> set[str]:
        """Return the reasons for which the promise lets a message be lost, as the causes of a gap."""
        subscription = self.subscription
        due_s = max(message.began_s, subscription.asked_s)
        settled_s = self.settled_s(message)
        causes = set()
        if subscription.option == "short" or self.may_fill_link(message):
            causes.add("slow")
        if subscription.option == "typed" and not message.is_valid:
            causes.add("invalid")
        is_unconfirmed = self.may_be_unconfirmed(due_s)
        if message.began_s < subscription.entered_s or is_unconfirmed or self.pair.has_break(due_s, settled_s):
            ended_s = self.publisher.ended_s
            is_awaited = self.is_vouched_for and message.began_s > subscription.entered_s
            is_abandoned = ended_s < settled_s and not is_awaited
            if is_abandoned or not self.is_sent_again(message, min(settled_s, ended_s)):
                causes.add("lost")
        elif self.pair.has_break(due_s - self.pair.calm_s, due_s) and message.is_of_pubsub:
            causes.add("lost")
        return causes

    def may_be_unconfirmed(self, time_s: float) -> bool:
        """Return whether the trouble in which the subscription began still lasts then."""
        subscription = self.subscription
        trouble = self.pair.trouble_at(time_s)
        began_in_trouble = trouble is not None and trouble.overlaps(subscription.asked_s, subscription.entered_s)
        return began_in_trouble and self.publisher is not subscription.life

    def is_sent_again(self, message: Published, until_s: float) -> bool:
        """Return whether the publisher must keep a message, and the subscription take it, until then."""
        subscription = self.subscription
        if message.is_of_pubsub or message.padding_bytes > LONG_ENVELOPE_BYTES:
            return False
        is_young = until_s - max(message.began_s, subscription.asked_s) <= subscription.replay_s
        is_of_past = message.done_s < self.earliest_s + subscription.past_s
        is_kept = self.publisher.published_bytes(message.began_s, until_s) <= self.publisher.history_bytes
        return is_kept and (is_young or is_of_past)

    def may_fill_link(self, message: Published) -> bool:
        if self.publisher is self.subscription.life:
            return False
        trouble = self.pair.trouble_at(message.began_s)
        from_s = trouble.from_s if trouble else message.began_s - self.pair.calm_s
        return self.publisher.published_bytes(from_s, message.began_s) > self.checks.link_bytes

    def excuses_gap(self, gap: Gap) -> bool:
        subscription = self.subscription
        if self.publisher.started_s > gap.read_s:
            return False
        if gap.cause == "slow" and subscription.option == "short":
            return True
        if gap.cause == "invalid":  # also a retained value
            return subscription.option == "typed" and not all(each.is_valid for each in self.messages)
        if gap.cause == "crashed":
            return self.has_ended_unseen(gap.read_s) or self.has_stayed_away_after_reset(gap)
        if gap.cause == "unreachable" and (self.has_ended_unseen(gap.read_s) or self.has_stayed_away(gap)):
            return True
        if gap.cause == "lost" and self.has_unknown_past():
            return True
        if gap.cause != "slow" and self.has_excuse_of_pubsub(gap):
            return True
        if any(gap.cause in self.excuses(each) for each in self.missing if self.is_recent(each, gap)):
            return True
        return self.has_unknown_break(gap) or self.has_drop_of_unknown_topic(gap)

    def is_recent(self, message: Published, gap: Gap) -> bool:
        return message.began_s <= gap.read_s <= self.settled_s(message) + READING_S_MAX

    def has_drop_of_unknown_topic(self, gap: Gap) -> bool:
        """A full link names no topic for a dropped task or retained value, so all subscriptions get a count of 0."""
        if gap.cause != "slow" or gap.lost_count:
            return False
        return any(self.may_fill_link(each) for each in self.publisher.published if self.is_recent(each, gap))

    def has_unknown_break(self, gap: Gap) -> bool:
        """A live message that is evicted before the replay begins hides whether its topic had one in the break.

        The gap then has no count, and precedes that message.
        """
        if gap.cause != "lost" or gap.lost_count or self.subscription.option == "latest":
            return False
        publisher = self.publisher
        read = {each.message for each in self.arrivals if each.read_s < gap.read_s and not each.retained}
        for from_s, to_s in self.pair.breaks:
            settled_s = self.pair.settled_s(to_s)
            if self.subscription.asked_s <= to_s <= gap.read_s <= settled_s + READING_S_MAX:
                since_s = max(from_s, self.earliest_s)
                until_s = min(settled_s, gap.read_s)
                held = (each for each in self.messages if each.done_s >= since_s and each not in read)
                if any(publisher.published_bytes(each.began_s, until_s) > publisher.history_bytes for each in held):
                    return True
        return False

    def has_unknown_past(self) -> bool:
        """A history knows only the last evicted message of a topic, so not whether the past has had an earlier one."""
        subscription = self.subscription
        if self.checks.has_withheld_past(self.publisher, subscription):
            return True
        until_s = self.pair.settled_s(subscription.entered_s)
        of_past = [each for each in self.messages if self.earliest_s <= each.began_s <= until_s]
        return subscription.past_s > 0 and not all(self.is_sent_again(each, until_s) for each in of_past)

    def may_have_lost_in_close(self) -> bool:
        """A queue gets no replay, and its publisher cannot know what has arrived before their session ended."""
        trouble = self.pair.trouble_at(self.publisher.closing_s)
        since_s = trouble.from_s if trouble else self.publisher.closing_s
        if self.subscription.option == "queue":
            return len(self.pair.breaks) > 1 and any(each.done_s >= since_s for each in self.messages)
        return any(each.done_s >= since_s and self.excuses(each) for each in self.missing)

    def has_ended_unseen(self, until_s: float) -> bool:
        """A node that never met the publisher may hear of its end from others just before its close returns."""
        left_s = max(self.publisher.open_until_s, self.publisher.ended_s - self.checks.calm_s)
        return left_s <= until_s and not (self.pair.has_goodbye or self.is_reached_by_close)

    @cached_property
    def is_reached_by_close(self) -> bool:
        """A close does not wait for an absent program that lacks nothing, which therefore misses the goodbye."""
        publisher = self.publisher
        subscriber = self.subscription.life
        has_returned = any(publisher.closing_s < each.to_s < inf for each in self.pair.breaks)
        return self.is_vouched_for and (has_returned or not _may_be_away(subscriber, publisher))

    def has_stayed_away_after_reset(self, gap: Gap) -> bool:
        """A client whose connection is reset, and that cannot dial again in time, looks the same as a killed one."""
        resets_s = [each.from_s for each in self.publisher.faults if each.to_s - each.from_s < ROUNDING_S]
        away_s = REDIAL_S - ROUNDING_S
        long_breaks = [each for each in self.pair.breaks if each.from_s + away_s <= min(each.to_s, gap.read_s)]
        return any(abs(each.from_s - reset_s) < self.pair.calm_s for each in long_breaks for reset_s in resets_s)

    def has_stayed_away(self, gap: Gap) -> bool:
        away_s = RETURN_S if self.publisher.has_pubsub else max(RETURN_S, self.subscription.replay_s)
        until_s = min(gap.read_s, self.publisher.ended_s) if self.is_reached_by_close else gap.read_s
        for from_s, to_s in self.pair.breaks:
            begin_s = max(from_s, self.subscription.life.started_s)
            if begin_s + away_s <= min(self.pair.settled_s(to_s), until_s) + self.pair.calm_s:
                return True
        return False

    def has_excuse_of_pubsub(self, gap: Gap) -> bool:
        """A PubSub reports each break to the whole scope, also a confirmation that is late."""
        asked_s = self.subscription.asked_s
        is_disturbed = self.pair.trouble_at(asked_s) is not None or self.pair.has_break(asked_s, gap.read_s)
        return self.publisher.has_pubsub and is_disturbed

    # --- checks

    def check_ages(self) -> None:
        subscription = self.subscription
        for arrival in self.arrivals:
            message = arrival.message
            if arrival.retained or message.is_of_pubsub:
                continue
            resumed_s = self.resumed_s(message)
            age_s = 0 if resumed_s is None else resumed_s - message.done_s
            is_of_past = subscription.past_s > 0 and message.began_s < subscription.entered_s
            is_young = is_of_past or age_s <= subscription.replay_s + self.pair.calm_s
            is_in_time = message.done_s >= self.earliest_s or self.is_first_broadcast(message)
            assert is_young and is_in_time, f"too old: {subscription} got {arrival}"

    def is_first_broadcast(self, message: Published) -> bool:
        """A starting publisher sends a node all since that node's start, for the subscriptions that it has then."""
        subscription = self.subscription
        is_before_meeting = subscription.life.started_s <= message.done_s and message.began_s < self.pair.met_s
        is_of_start = message.began_s <= self.publisher.started_s + STARTING_S + self.pair.calm_s
        return is_before_meeting and is_of_start and subscription.asked_s <= self.pair.settled_s(self.pair.met_s)

    def resumed_s(self, message: Published) -> float | None:
        """If the publisher had no session for a message, return the start of the next, unless it was starting then."""
        for session in self.publisher.sessions[self.subscription.life]:
            if message.began_s <= session.down_s:
                start_ends_s = self.publisher.published[0].done_s + STARTING_S
                if self.publisher.unreached is not None and self.publisher.closing_s < start_ends_s:
                    return None  # the start of a Bus lasts through a close that begins in it
                is_later = session.up_s - self.pair.calm_s > max(message.done_s, start_ends_s)
                return session.up_s if is_later else None
        return None

    def check_losses(self) -> None:
        lost: dict[str, list[Published]] = defaultdict(list)  # by caller, the newest first
        for message in reversed(self.lost):
            lost[message.caller].append(message)
        gaps: dict[str, list[Gap]] = defaultdict(list)  # by caller, since its last message
        for item in self.subscription.got:
            if isinstance(item, Gap):
                if item.may_be_of(self.publisher):
                    for caller in lost:
                        gaps[caller].append(item)
            elif item.message.life is self.publisher and not item.retained:
                caller = item.message.caller
                while lost[caller] and lost[caller][-1].serial < item.message.serial:
                    message = lost[caller].pop()
                    self.check_loss(message, gaps[caller] + self.late_gaps(message), needs_gap=True)
                gaps[caller].clear()
        if self.subscription.has_survived:
            has_heard = bool(self.arrivals) or (self.pair.met_s < inf and not self.publisher.has_crashed)
            needs_gap = self.is_end_due() and (has_heard or self.is_vouched_for or self.publisher.ended_s == inf)
            for caller, messages in lost.items():
                for message in messages:
                    self.check_loss(message, gaps[caller], needs_gap=needs_gap)
        elif self.subscription.has_drained:
            for caller, messages in lost.items():
                for message in filter(self.was_due_before_stop, messages):
                    self.check_loss(message, gaps[caller], needs_gap=self.publisher.ended_s > self.subscription.left_s)

    def late_gaps(self, message: Published) -> list[Gap]:
        """For a PubSub, topics that the node had asked for earlier are not held for a confirmation."""
        if not (message.is_of_pubsub and self.may_be_unconfirmed(message.began_s)):
            return []
        of_topic = (each for each in self.arrivals if each.message.topic == message.topic and not each.retained)
        later = (each for each in of_topic if each.message.caller == message.caller)
        until_s = min((each.read_s for each in later if each.message.serial > message.serial), default=inf)
        until_s = min(until_s, self.settled_s(message) + READING_S_MAX)
        return [each for each in self.subscription.gaps if each.may_be_of(self.publisher) and each.read_s <= until_s]

    def was_due_before_stop(self, message: Published) -> bool:
        return self.settled_s(message) < self.subscription.left_s

    def check_loss(self, message: Published, gaps: Sequence[Gap], *, needs_gap: bool) -> None:
        is_reported = any(each.read_s >= message.began_s for each in gaps)
        assert is_reported or not needs_gap, f"silent gap: {self.subscription} lacks {message}; {self.pair}"
        assert self.excuses(message), f"needless loss: {self.subscription} lacks {message}; {self.pair}"

    def check_retained_values(self) -> None:
        if not self.subscription.has_survived or self.publisher.ended_s < inf:
            return
        by_topic: dict[str, list[Published]] = defaultdict(list)
        for message in self.messages:
            if message.is_retained:
                by_topic[message.topic].append(message)
        for topic, values in by_topic.items():
            current = [each for each in values if each.done_s >= values[-1].began_s]  # concurrent callers
            if self.subscription.option == "typed" and not all(each.is_valid for each in current):
                continue
            rivals = [each for each in self.subscription.arrivals if each.message.topic == topic]
            is_replaced = any(self.may_replace(each, values[-1]) for each in rivals)
            is_current = is_replaced or not self.received.isdisjoint(current)
            assert is_current, f"not current: {self.subscription} lacks the retained {values[-1]}"

    def may_replace(self, rival: Arrival, value: Published) -> bool:
        """Return whether the subscription may have got ``rival`` in place of a retained value of the same topic."""
        if rival.message.life is self.publisher:
            return rival.message.is_of_pubsub
        if self.subscription.option != "latest":  # only a newer message hides it
            return rival.message.done_s >= value.began_s
        is_comparable = rival.retained and rival.time_s is not None and not value.is_of_pubsub
        is_older = is_comparable and rival.message.done_s < value.began_s - self.pair.calm_s
        return not is_older

    def check_latest(self) -> None:
        subscription = self.subscription
        for (topic, _), count in Counter((each.topic, self.resumed_s(each)) for each in self.replayed).items():
            assert count == 1, f"not the latest: {subscription} got {count} old ones of {topic}"
        for message, settled_s in self.newest_messages():
            until_s = settled_s + self.pair.calm_s
            if until_s < min(subscription.left_s, subscription.life.open_until_s, self.checks.end_s):
                is_current = self.has_value_since(message) or self.has_gap_since(message)
                assert is_current, f"not current: {subscription} lacks {message}"

    def newest_messages(self) -> Iterator[tuple[Published, float]]:
        """Yield each owed message that no other of its publisher and topic can replace, and when it has arrived."""
        following_s: dict[str, float] = {}
        for message in reversed(self.messages):
            next_s = following_s.get(message.topic, inf)
            if next_s > message.began_s + self.pair.calm_s and self.is_owed(message):
                settled_s = self.settled_s(message)
                if next_s > settled_s:
                    yield message, settled_s
            following_s[message.topic] = message.began_s

    def has_value_since(self, message: Published) -> bool:
        """A message of another caller may have replaced it, if that was newer or has arrived later."""
        for arrival in self.subscription.arrivals:
            other = arrival.message
            is_rival = (other.life, other.caller) != (message.life, message.caller)
            if other is message or (other.topic == message.topic and is_rival and arrival.read_s >= message.began_s):
                return True
        return False

    def has_gap_since(self, message: Published) -> bool:
        gaps = [each for each in self.subscription.gaps if each.may_be_of(self.publisher)]
        is_reported = any(each.read_s >= message.began_s for each in gaps)
        may_be_silent = self.publisher.ended_s < inf and not self.is_vouched_for
        return bool(self.excuses(message)) and (is_reported or may_be_silent)
