"""Sinks: subscriptions that take a broadcast as its bytes, in place of a mailbox. Those of a Bus are sinks."""

from __future__ import annotations

from collections.abc import Iterator

from zmqcluster.core import Sink
from zmqcluster.runtime.broadcasts.protocol.notices import Filter, PlainFilter
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex

__all__ = ["Sinks"]


class Sinks:
    """The sinks of one scope on one node. One with several matching filters is returned once."""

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
