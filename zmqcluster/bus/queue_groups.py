"""``RememberedGroups``: the queue groups that a Bus has used, each with the topics and patterns of its consumers.

A Bus remembers a group that has no consumer, because that consumer may be restarting. But a program may also use a new
group or topic for each job. So whenever ``ENDED_MAX`` entries have been added, the Bus looks for those that have
*ended*: they have no consumer, and the close has no message of theirs to wait for or to report. It forgets those that
had ended at the previous look too.
"""

from collections.abc import Collection, Iterator

from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.runtime.broadcasts.protocol.patterns import matches

ENDED_MAX = 1_000


class RememberedGroups(Collection[str]):
    """A collection of their names, on the node's loop."""

    def __init__(self) -> None:
        self._groups: dict[str, dict[tuple[str, bool], bool]] = {}  # by name and filter, whether it had ended
        self._added_count = 0  # since the last look

    def __contains__(self, queue: object) -> bool:
        return queue in self._groups

    def __iter__(self) -> Iterator[str]:
        return iter(self._groups)

    def __len__(self) -> int:
        return len(self._groups)

    def add(self, topics: Topics, queue: str, text: str, *, is_pattern: bool) -> None:
        """A group has a consumer of the topic or pattern ``text``."""
        if (text, is_pattern) not in self._groups.get(queue, ()):
            self._added_count += 1
            if self._added_count >= ENDED_MAX:
                self._added_count = 0
                self._forget_ended(topics)
        self._groups.setdefault(queue, {})[text, is_pattern] = False

    def has_had(self, queue: str, topic: str) -> bool:
        """Return whether a group has had a consumer of that topic."""
        filters = self._groups.get(queue, ())
        return any(matches(text, topic) if is_pattern else text == topic for text, is_pattern in filters)

    def _forget_ended(self, topics: Topics) -> None:
        notices = [each.notice for each in topics.addressing.table.members_in(topics.scope)]
        consumed = {(each.queue, each.topic, each.is_pattern) for each in notices}
        returns = topics.addressing.start_returns()
        for queue, filters in list(self._groups.items()):
            is_settled = not returns.has_unfinished(topics.scope, queue)
            for each, had_ended in list(filters.items()):
                filters[each] = is_settled and (queue, *each) not in consumed
                if had_ended and filters[each]:
                    del filters[each]
            if not filters:
                del self._groups[queue]
