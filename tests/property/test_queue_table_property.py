"""``QueueTable`` against a model that has no cache, for any order of notices, broadcasts and lost nodes."""

from collections import Counter

from hypothesis import given, settings
from hypothesis import strategies as st

from zmqcluster.runtime.broadcasts.protocol.notices import JOINED, LEAVING, LEFT, QueueMember
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTable, QueueTableMember

Key = tuple[str, int]  # a node and a subscription

# By subscription: its scope, its queue, its topic or pattern, and the topics that this matches.
SUBSCRIPTIONS = [
    ("shop", "packers", "orders.new", {"orders.new"}),
    ("shop", "packers", "orders.*", {"orders.new", "orders.paid"}),
    ("shop", "auditors", "orders.*", {"orders.new", "orders.paid"}),
    ("bank", "packers", "orders.new", {"orders.new"}),
]
ADDRESSES = [("shop", "orders.new"), ("shop", "orders.paid"), ("bank", "orders.new")]
KEYS = [(node, subscription) for node in "ab" for subscription in range(len(SUBSCRIPTIONS))]

steps = st.tuples(st.sampled_from([JOINED, JOINED, LEAVING, LEFT, "handled", "handled", "lost"]), st.sampled_from(KEYS))


class Model:
    def __init__(self) -> None:
        self.states: dict[Key, str] = {}
        self.outstanding: Counter[Key] = Counter()
        self.picked: list[Key] = []  # the latest last

    def forget(self, key: Key) -> None:
        self.states.pop(key, None)
        del self.outstanding[key]
        self.picked = [each for each in self.picked if each != key]

    def queues_of(self, scope: str, topic: str) -> dict[str, set[Key]]:
        queues: dict[str, set[Key]] = {}
        for key, state in self.states.items():
            its_scope, queue, _, topics = SUBSCRIPTIONS[key[1]]
            if state == JOINED and its_scope == scope and topic in topics:
                queues.setdefault(queue, set()).add(key)
        return queues

    def rank(self, key: Key) -> tuple[int, int]:
        """The least work comes first, and then the longest wait."""
        last_turn = max((turn for turn, each in enumerate(self.picked) if each == key), default=-1)
        return self.outstanding[key], last_turn


def key_of(member: QueueTableMember) -> Key:
    return member.node, member.notice.subscription


def apply(table: QueueTable, model: Model, event: str, key: Key) -> None:
    node, subscription = key
    if event == "handled":
        table.on_handled(node, subscription, 2)
        model.outstanding -= Counter({key: 2})
    elif event == "lost":
        removed = {key_of(each) for each in table.remove_node(node)}
        assert removed == {each for each in model.states if each[0] == node}
        for each in removed:
            model.forget(each)
    else:
        scope, queue, topic, _ = SUBSCRIPTIONS[subscription]
        table.on_notice(node, QueueMember(scope, subscription, queue, topic, "*" in topic, event, None))
        model.states[key] = event
        if event == LEFT:
            model.forget(key)


def publish(table: QueueTable, model: Model, scope: str, topic: str) -> None:
    queues = table.queues_of(scope, topic)
    expected = model.queues_of(scope, topic)
    assert {queue: set(map(key_of, members)) for queue, members in queues.items()} == expected
    assert table.queue_names(scope, topic) == sorted(expected)
    for queue, members in queues.items():
        picked = key_of(table.pick(members))
        assert model.rank(picked) == min(map(model.rank, expected[queue]))
        model.outstanding[picked] += 1
        model.picked.append(picked)


@settings(max_examples=60)
@given(st.lists(steps, min_size=15, max_size=30))
def test_each_queue_gets_a_broadcast_at_its_least_busy_member(steps: list[tuple[str, Key]]) -> None:
    table = QueueTable("publisher")
    model = Model()
    for event, key in steps:
        apply(table, model, event, key)
        assert {each for each in KEYS if table.is_owed_work(*each)} == set(model.outstanding)
        for scope, topic in ADDRESSES:
            publish(table, model, scope, topic)
