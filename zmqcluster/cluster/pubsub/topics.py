"""The routes of one scope of topics on one node, which its PubSub and its Buses share.

    a topic ──> Route ─┬─ receivers      the subscribed processes of the PubSub: see subscriber_index.py
                       ├─ sinks          the subscriptions of the Buses
                       ├─ links          the nodes that want all of its broadcasts
                       ├─ latest_links   those that want only the latest
                       └─ queues         of which one member each gets it: see runtime/broadcasts/addressing.py

A change of a subscription, here or on a peer, invalidates only the routes that it affects.
"""

from collections.abc import Collection, Container, Iterable, Iterator
from math import inf
from typing import Any

from zmqcluster.cluster.pubsub.subscription import check_topic, text_of
from zmqcluster.core import Delivery, Gap, Route, Scheduler, Sink, Tallies
from zmqcluster.errors import DecodeError, FrameTooLarge, LinkBusy
from zmqcluster.network.discovery.meetings import MEETINGS, need_everybody
from zmqcluster.network.discovery.protocol.needs import ANYTHING
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.runtime.broadcasts.addressing import Addressing, addressing_of
from zmqcluster.runtime.broadcasts.promises import TopicTimes
from zmqcluster.runtime.broadcasts.protocol.notices import Filter, PlainFilter
from zmqcluster.runtime.broadcasts.protocol.patterns import LazyTopicIndex, PatternIndex, matches
from zmqcluster.runtime.broadcasts.publishing import Publishing, new_histories
from zmqcluster.runtime.broadcasts.routes import ScopeRoutes
from zmqcluster.runtime.subscribers import Subscribers
lazy from zmqcluster.cluster.pubsub.subscriber_index import SubscriberIndex
lazy from zmqcluster.runtime.broadcasts.offer import Offer

KIND = "zmqcluster.pubsub"  # before the colon in the names of the registries
INVALIDATED_MAX = 256  # with more, all routes become stale, so that many changes of a broad pattern stay cheap


class Sinks:
    """The sinks of one scope on one node. One with several matching filters is returned once.

    A *sink* is a subscription that takes a broadcast as its bytes, in place of a mailbox, as those of a Bus do.
    """

    def __init__(self) -> None:
        self._by_filter: dict[PlainFilter, dict[Sink, None]] = {}  # a plain tuple is quicker to make for a lookup
        self._patterns = PatternIndex()

    def __iter__(self) -> Iterator[Sink]:
        return iter({sink: None for sinks in self._by_filter.values() for sink in sinks})

    @property
    def is_empty(self) -> bool:
        return not self._by_filter

    def add(self, sink: Sink) -> None:
        for wanted in sink.filters:
            self._by_filter.setdefault(wanted, {})[sink] = None
            if wanted.is_pattern:
                self._patterns.add(wanted.text)

    def remove(self, sink: Sink) -> None:
        for wanted in sink.filters:
            del self._by_filter[wanted][sink]
            if not self._by_filter[wanted]:
                self._forget(wanted)

    def _forget(self, wanted: Filter) -> None:
        del self._by_filter[wanted]
        if wanted.is_pattern and wanted._replace(is_latest=not wanted.is_latest) not in self._by_filter:
            self._patterns.remove(wanted.text)

    def asking_for(self, wanted: Filter) -> Iterator[Sink]:
        return (sink for sink in self._by_filter.get(wanted, ()) if not sink.is_member)

    def matching(self, topic: str) -> tuple[Sink, ...]:
        if not self._by_filter:
            return ()
        texts = [(topic, False), *((pattern, True) for pattern in self._patterns.matching(topic))]
        filters = [(text, is_pattern, is_latest) for text, is_pattern in texts for is_latest in (False, True)]
        return tuple({sink: None for each in filters for sink in self._by_filter.get(each, ())})


def topics_of(scheduler: Scheduler, name: str) -> Topics:
    if name not in scheduler.routes:
        scheduler.routes[name] = Topics(scheduler, name)
    topics: Topics = scheduler.routes[name]
    return topics


class Topics(ScopeRoutes):
    """The routes of the scope ``name``. ``subscribers`` is None while its PubSub does not run."""

    addressing: Addressing

    def __init__(self, scheduler: Scheduler, name: str) -> None:
        super().__init__(scheduler, name)
        self.subscribers: SubscriberIndex | None = None
        self.published = Tallies(scheduler)
        self.received = Tallies(scheduler)
        self._scheduler = scheduler
        self.addressing = addressing_of(scheduler)
        self._sinks = Sinks()
        self._has_bus = False
        self._may_wait = True  # whether the message that is being routed can wait for a meeting
        self._cached_topics = LazyTopicIndex()
        self._members_s: dict[str, float] = {}  # by the text of an enum's member, its latest broadcast
        self._uncached_s = self._latest_s()  # no other broadcast whose route is not in the cache was later
        if self.driver is None:  # only the subscriptions of this node can ask for the past
            self.use_histories(new_histories(scheduler))
            self.histories.end_start()
        else:
            self.use_histories(self.driver.publishing.histories)

    def now_s(self) -> float:
        """The clock of the node."""
        return self._scheduler.loop.time() if self.driver is None else self.driver.now_s()

    # --- its users

    def set_subscribers(self, subscribers: SubscriberIndex | None) -> None:
        """The PubSub has started, or with None has ended."""
        need_everybody(self._scheduler)
        before = self.subscribers
        self.subscribers = subscribers
        self.clear_cache()
        if before is not None and before.is_routed:
            for wanted in before.filters():
                self._update_interest(wanted)
        self._update_extent()
        self.addressing.on_attendance_changed(self.scope)

    def set_bus(self, *, is_open: bool) -> None:
        self._has_bus = is_open
        self._update_extent()

    def keep_history(self, bytes_max: int | None) -> None:
        """Set the bound of the history. With None, the last Bus has closed."""
        if self.driver is None:
            self.history.set_bound(bytes_max or 0)
        else:
            self.driver.publishing.keep_history(self.scope, bytes_max)

    def remove_if_unused(self) -> None:
        if self.subscribers is None and not self._has_bus:
            self._scheduler.routes.pop(self.scope, None)
            if self.driver is not None:
                latest_s: dict[str | None, float] = {topic: route.published_s for topic, route in self.cache.items()}
                latest_s[None] = max([self._uncached_s, *self._members_s.values()])
                self.driver.publishing.keep_topics(self.scope, latest_s, self.promised_topics())
            self.clear_cache()  # the sessions hold some of its routes

    def _update_extent(self) -> None:
        if self.driver is None:
            return
        if self.subscribers is None and not self._has_bus:
            self.driver.interest.stop(self.scope)
            return
        is_routed = self.subscribers is None or self.subscribers.is_routed
        if is_routed or self._has_bus:
            self.driver.ask_for_broadcasts()
        self.driver.interest.start(self.scope, is_routed=is_routed)

    async def take_effect(self, *filters: Filter) -> None:
        """Wait until the peers know of a subscription, or else that the scope runs here."""
        if self.driver is not None:
            await self.driver.interest.take_effect(self.scope, *filters)

    @property
    def has_local_subscribers(self) -> bool:
        """Whether anything on this node subscribes in this scope. Any thread may ask."""
        return self.subscribers is not None or not self._sinks.is_empty

    def publish_best_effort(self, *messages: Delivery) -> None:
        """Publish messages for which nobody waits, not even a close. Where a message has no room, it is a gap."""
        if self.driver is None:
            for message in messages:
                self.publish(message)
            return
        offers: list[Offer] = []  # that of the current message, if it goes to another node or to a queue

        def narrow(route: Route) -> None:
            if route.links or route.latest_links or route.queues:
                offers.append(Offer(self.addressing, self.scope, message))
                offers[0].narrow(route)

        for message in messages:
            self.driver.publishing.offering_scopes.add(self.scope)
            try:
                self._may_wait = False
                self.offer(message, narrow)
            except (FrameTooLarge, LinkBusy):
                self._report_dropped(message.topic, 1)
            else:
                for offer in offers:
                    offer.on_sent()
            finally:
                self._may_wait = True
                offers.clear()

    # --- subscriptions

    def on_change(self, subscribers: SubscriberIndex, key: Key) -> None:
        """A subscription of a process has begun or ended."""
        changed = subscribers.on_change(key)
        if subscribers is self.subscribers:  # the table of a killed PubSub may outlive the restart
            self._invalidate_matches(changed)
            if subscribers.is_routed:
                self._update_interest(changed)
            self.addressing.on_attendance_changed(self.scope)

    def add_sink(self, sink: Sink) -> None:
        self._sinks.add(sink)
        self._on_sink_changed(sink)

    def remove_sink(self, sink: Sink) -> None:
        self._sinks.remove(sink)
        for wanted in sink.filters:
            for topic in self._cached_candidates(wanted):
                self.cache[topic].remove_sink(sink)
        self._on_sink_changed(sink)

    def _on_sink_changed(self, sink: Sink) -> None:
        for wanted in sink.filters:
            self._invalidate_matches(wanted)
        for wanted in sink.filters:  # after all routes, because a send may deliver messages or gaps
            self._update_interest(wanted)

    def _update_interest(self, wanted: Filter) -> None:
        if self.driver is None:
            return
        has_process = self.subscribers is not None and self.subscribers.is_routed and self.subscribers.has(wanted)
        if has_process or any(self._sinks.asking_for(wanted)):
            self.driver.interest.want(self.scope, wanted)
        else:
            self.driver.interest.release(self.scope, wanted)

    # --- the cache

    def add_route(self, key: Any) -> Route:
        """Raises ConfigError if ``key`` is not a string."""
        topic = check_topic(key)
        if type(topic) is str and topic in self.cache:  # the key is of a subclass, such as numpy's
            return self.cache[topic]
        route = super().add_route(topic)
        if self.cache.get(topic) is route:
            self._cached_topics.add(topic)
        return route

    def clear_cache(self) -> None:
        with_sinks = [route for route in self.cache.values() if route.sinks]
        if with_sinks and not self._scheduler.loop.is_closed():
            self._scheduler.loop.call_soon(_release_sinks, with_sinks)  # a broadcast may be under way on one of them
        super().clear_cache()
        self._uncached_s = self._latest_s()
        self._cached_topics = LazyTopicIndex()

    def _invalidate_matches(self, changed: Filter) -> None:
        topics = self._cached_candidates(changed)
        if len(topics) > INVALIDATED_MAX:
            self.clear_cache()
            return
        for topic in topics:
            self.invalidate(topic)

    def on_peer_filter_changed(self, changed: Filter) -> None:
        assert self.driver is not None
        if len(self._cached_candidates(changed)) > INVALIDATED_MAX:
            self.driver.publishing.on_links_changed()  # keeps the times of the latest broadcasts
        else:
            self._invalidate_matches(changed)

    def _cached_candidates(self, wanted: Filter) -> Collection[str]:
        if wanted.is_pattern:
            return self._cached_topics.candidates(wanted.text)
        if wanted.text in self.cache:
            return [wanted.text]
        return []

    # --- called by the core

    def find_receivers(self, key: Any) -> tuple[Subscribers, ...]:
        if self.subscribers is None:
            return ()
        return self.subscribers.matching(key)

    def find_sinks(self, key: Any) -> tuple[Sink, ...]:
        return self._sinks.matching(text_of(key))

    def find_links(self, route: Route) -> None:
        """Raises LinkBusy until the subscribers of a new topic are connected, so its message waits in the outbox."""
        self._before_publishing(text_of(route.key), can_wait=self._may_wait and self.subscribers is None)
        super().find_links(route)

    def _before_publishing(self, topic: str, *, can_wait: bool) -> None:
        if (meetings := self._scheduler.node_local.get(MEETINGS)) is not None:
            meetings.before_publishing(self.scope, topic, can_wait=can_wait)

    def choose_links(self, route: Route, publishing: Publishing) -> None:
        topic = text_of(route.key)
        if type(route.key) is not str:
            self._members_s[topic] = publishing.now_s()
        elif self.cache.get(topic) is not route:
            self._uncached_s = publishing.now_s()
        links = []
        latest_links = []
        for link in publishing.links.values():
            if not link.account.gets_broadcasts:
                continue
            if link.interest.wants(self.scope, topic):
                links.append(link)
            elif link.interest.wants_latest(self.scope, topic):
                latest_links.append(link)
        route.set_links(
            tuple(links),
            must_encode=publishing.has_visible_peer,
            version=publishing.links_version,
            latest_links=tuple(latest_links),
        )

    def on_undecodable(self, key: Any, error: DecodeError) -> None:
        """A Bus of this node has published a value that the processes of its PubSub cannot get."""
        self._scheduler.hooks.on_undecodable(self._scheduler.node, error)
        super().report_gap(key, Gap(1, "invalid", self._scheduler.node))

    # --- losses

    def has_receivers(self) -> bool:
        return not self._sinks.is_empty or (self.subscribers is not None and not self.subscribers.is_empty)

    def all_subscribers(self) -> list[Subscribers]:
        if self.subscribers is None:
            return []
        return self.subscribers.all()

    def report_gap(self, key: Any, gap: Gap, spared: Container[object] = ()) -> bool:
        """The result leaves out the sinks, whose readers log their gaps themselves."""
        if key is None:
            for sink in self._sinks:
                if sink not in spared:
                    sink.report_gap(Gap(0, gap.cause, gap.publisher))
        else:
            _report_to_sinks(self.find_sinks(check_topic(key)), gap, spared)
        return super().report_gap(key, gap)

    def report_unsent(self, topic: str | None, count: int) -> None:
        """This node has dropped messages before their broadcast. Tell their subscribers and queues on all nodes."""
        if self.driver is not None:
            self.driver.publishing.promised_s[self.scope] = self.now_s()
        self._report_dropped(topic, count)

    def _report_dropped(self, topic: str | None, count: int) -> None:
        self._uncached_s = self.now_s()  # for the subscribers and members that this node has yet to learn of
        self._before_publishing(ANYTHING if topic is None else topic, can_wait=False)
        self.report_gap(topic, Gap(count, "slow", self._scheduler.node))
        if self.driver is not None:
            self.driver.publishing.report_unsent(self.scope, topic, count)
        for queue in self.addressing.table.queue_names(self.scope, topic):
            self.addressing.tell_queue_of_gap(self.scope, queue)

    def report_unknown_key(self, gap: Gap) -> None:
        super().report_unknown_key(gap)
        _report_to_sinks(self._sinks, gap, ())

    def report_skipped(self, wanted: Filter | None, gap: Gap, spared: Container[object]) -> None:
        if wanted is None:
            super().report_gap(None, gap)
            return
        _report_to_sinks(tuple(self._sinks.asking_for(wanted)), gap, spared)
        if self.subscribers is not None:
            for subscribers in self.subscribers.asking_for(wanted):
                subscribers.report_gap(gap)

    def latest_broadcasts(self, wanted: Filter) -> dict[str | None, float]:
        topics = self._cached_candidates(wanted)
        if len(topics) > INVALIDATED_MAX:
            return {None: self._latest_s()}
        if wanted.is_pattern:
            topics = [topic for topic in topics if matches(wanted.text, topic)]
        latest_s: dict[str | None, float] = {topic: self.cache[topic].published_s for topic in topics}
        for topic, time_s in self._members_s.items():
            if topic == wanted.text or (wanted.is_pattern and matches(wanted.text, topic)):
                latest_s[topic] = max(time_s, latest_s.get(topic, -inf))
        latest_s[None] = self._uncached_s
        return latest_s

    def promised_topics(self) -> TopicTimes:
        assert self.driver is not None
        promised_s: dict[str | None, float] = {topic: route.promised_s for topic, route in self.cache.items()}
        uncached_s = max([self._uncached_s, *self._members_s.values()])
        promised_s[None] = min(uncached_s, self.driver.publishing.promised_s.get(self.scope, -inf))
        return promised_s

    def _latest_s(self) -> float:
        if self.driver is None:
            return -inf
        return self.driver.publishing.latest_s.get(self.scope, -inf)


def _release_sinks(routes: list[Route]) -> None:
    """A connection may still hold routes that have left the cache, where the end of a subscription cannot find them."""
    for route in routes:
        route.invalidate()
        for sink in route.sinks:
            route.remove_sink(sink)


def _report_to_sinks(sinks: Iterable[Sink], gap: Gap, spared: Container[object]) -> None:
    for sink in sinks:
        if not sink.is_member and sink not in spared:
            sink.report_gap(gap)
