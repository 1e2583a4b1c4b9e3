"""Needs meet whenever a topic matches, however they were widened, and they fit into an entry."""

import json
import random

from zmqcluster.network.discovery.node_entries import PATTERN_LENGTH_MAX, PATTERNS_MAX
from zmqcluster.network.discovery.protocol.needs import PATHS_MAX, SEND, SHARE, TAKE, Needs, path_of
from zmqcluster.network.transport.node_entry import ENTRY_BYTES_MAX
from zmqcluster.runtime.broadcasts.protocol.patterns import matches


def needs_of(role, patterns, channel="plant"):
    needs = Needs()
    for each in patterns:
        needs.add(role, path_of(channel, each))
    return Needs(needs.listed())


def test_needs_meet_exactly_if_a_short_topic_matches_and_always_if_a_long_one_does():
    chance = random.Random(1)
    for _ in range(3_000):
        tokens = chance.choices("ab", k=chance.choice([1, 2, 3, 8, 9, 12]))
        wanted = [chance.choice([each] * 8 + ["*", "a"]) for each in tokens[: chance.randint(1, 14)]]
        topic, pattern = ".".join(tokens), ".".join(wanted + chance.choice([[], [">"], ["a"]]))
        is_met = needs_of(SEND, [topic]).sends_to(needs_of(TAKE, [pattern]))
        assert is_met == matches(pattern, topic) or (is_met and len(tokens) > 8), (topic, pattern)


def test_needs_of_other_channels_or_of_one_role_do_not_meet():
    sender = needs_of(SEND, ["a"])
    assert not sender.sends_to(needs_of(TAKE, [">"], "office"))
    assert not sender.sends_to(sender)
    assert [sender.sends_to(needs_of(TAKE, ["*"]), each) for each in ("plant", "office")] == [True, False]


def test_widened_needs_still_meet_all_that_they_have_met():
    chance = random.Random(2)
    needs, paths, changes_count = Needs(), [], 0
    for _ in range(5_000):
        topic = ".".join(str(chance.randrange(30)) for _ in range(chance.randint(1, 4)))
        paths.append(path_of(chance.choice("xyz"), topic))
        changes_count += needs.add(SEND, paths[-1])
    assert all(map(needs.paths[SEND].meets_path, paths))
    assert len(needs.listed()) <= PATHS_MAX and changes_count < 10 * PATHS_MAX


def test_longest_needs_fit_into_an_entry_beside_the_longest_patterns():
    needs = Needs()
    for role in (SEND, TAKE, SHARE):
        for number in range(PATHS_MAX):
            needs.add(role, path_of("plant", ".".join([f"\U0001f600{number}" * 99] * 99)))
    assert len(json.dumps(needs.listed())) + 12 * PATTERNS_MAX * PATTERN_LENGTH_MAX < ENTRY_BYTES_MAX - 5_000
