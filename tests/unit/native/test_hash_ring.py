"""HashRing: owners, moved keys and malformed arguments, in the compiled core and the reference."""

import pickle
from collections import Counter
from typing import Any

import pytest

from tests import reference
from tests.reference.hash_ring import _points
from zmqcluster.errors import ConfigError, NoMember
from zmqcluster.ids import NodeName
from zmqcluster.native import hash_ring as compiled

KEYS = [f"donor-{number}" for number in range(2000)]
MEMBERS = ["a@h", "b@h", "c@h", "d@h", "e@h"]
POINTS = 64  # fast to generate


@pytest.fixture(params=[compiled, reference], ids=["core", "reference"])
def ring(request: pytest.FixtureRequest) -> Any:
    return request.param


# Published test vectors of XXH64 with seed 0. Those of 32 bytes and more use its stripes.
@pytest.mark.parametrize(
    ("key", "hashed"),
    [
        ("", 0xEF46DB3751D8E999),
        ("a", 0xD24EC4F1A98C6E5B),
        ("as", 0x1C330FB2D66BE179),
        ("asd", 0x631C37CE72A97393),
        ("asdf", 0x415872F599CEA71E),
        ("abc", 0x44BC2CF5AD770999),
        ("Call me Ishmael. Some years ago--never mind how long precisely-", 0x02A2E85470D6FD96),
        ("Nobody inspects the spammish repetition", 0xFBCEA83C8A378BF1),
    ],
)
def test_hash64_returns_the_published_hashes(ring: Any, key: str, hashed: int) -> None:
    assert ring.hash64(key) == ring.hash64(key.encode()) == hashed


def test_hash64_equals_the_reference_at_each_length() -> None:
    text = bytes(range(256))
    assert [compiled.hash64(text[:n]) for n in range(140)] == [reference.hash64(text[:n]) for n in range(140)]


@pytest.mark.parametrize("key", [1, 1.0, True, None, ("a",), bytearray(b"a"), "\ud800"], ids=repr)
def test_key_that_is_neither_str_nor_bytes_raises(ring: Any, key: object) -> None:
    for function in (ring.hash64, ring.HashRing(MEMBERS).owner):
        with pytest.raises(ConfigError):
            function(key)


def test_str_and_its_utf8_bytes_have_the_same_owner(ring: Any) -> None:
    hash_ring = ring.HashRing(MEMBERS)
    assert hash_ring.owner("zakāt") == hash_ring.owner("zakāt".encode())


def test_owners_and_digest_are_frozen(ring: Any) -> None:
    """Nodes of different versions must agree, so these results must not change."""
    hash_ring = ring.HashRing(MEMBERS)
    assert [hash_ring.owner(key) for key in ("DON-001", "DON-002", "DON-003", b"\x00")] == ["b@h", "e@h", "a@h", "e@h"]
    assert hash_ring.digest() == 0x86B34738DD5A0D1C


def test_owner_does_not_depend_on_the_order_of_joins(ring: Any) -> None:
    grown = ring.HashRing(["c@h"], POINTS).add("e@h").add("x@h").add("a@h").remove("x@h").add("d@h").add("b@h")
    whole = ring.HashRing(reversed(MEMBERS), POINTS)
    assert grown == whole == ring.HashRing(dict.fromkeys(MEMBERS, 1), POINTS)
    assert hash(grown) == hash(whole)
    assert grown.digest() == whole.digest()
    assert [grown.owner(key) for key in KEYS] == [whole.owner(key) for key in KEYS]


def test_keys_move_only_to_a_new_member_and_from_a_removed_one(ring: Any) -> None:
    before, after = ring.HashRing(MEMBERS, POINTS), ring.HashRing(MEMBERS, POINTS).add("f@h")
    moved = [owner for key in KEYS if (owner := after.owner(key)) != before.owner(key)]
    assert set(moved) == {"f@h"}
    assert 0.7 / 6 < len(moved) / len(KEYS) < 1.3 / 6
    assert after.remove("f@h") == before


def test_shares_follow_the_weights(ring: Any) -> None:
    shares = Counter(map(ring.HashRing({"a": 1, "b": 3}, 256).owner, KEYS))
    assert shares["b"] / len(KEYS) == pytest.approx(0.75, abs=0.05)


def test_owners_returns_distinct_members_and_at_most_all(ring: Any) -> None:
    hash_ring = ring.HashRing(MEMBERS, points_per_weight=3)
    for key in KEYS[:200]:
        owners = hash_ring.owners(key, 9)
        assert sorted(owners) == MEMBERS
        assert hash_ring.owners(key, 2) == owners[:2]
        assert hash_ring.owner(key) == owners[0]


def test_owners_of_more_than_256_members(ring: Any) -> None:
    members = [f"n{number}" for number in range(300)]
    assert sorted(ring.HashRing(members, points_per_weight=1).owners("k", 300)) == sorted(members)


def test_second_owner_gets_the_key_when_the_first_is_removed(ring: Any) -> None:
    hash_ring = ring.HashRing(MEMBERS, POINTS)
    for key in KEYS[:50]:
        first, second = hash_ring.owners(key, 2)
        assert hash_ring.remove(first).owner(key) == second


def test_ring_with_one_point(ring: Any) -> None:
    assert set(map(ring.HashRing(["a"], 1).owner, KEYS[:100])) == {"a"}


BITS64 = 2**64 - 1
P1, P2, P3, P4, P5 = (
    0x9E3779B185EBCA87,
    0xC2B2AE3D27D4EB4F,
    0x165667B19E3779F9,
    0x85EBCA77C2B2AE63,
    0x27D4EB2F165667C5,
)


def rotated(number: int, bits: int) -> int:
    return (number << bits | number >> (64 - bits)) & BITS64


def key_with_hash(hashed: int) -> bytes:
    """Return the 8 bytes with this hash64: for 8 bytes each step of XXH64 can be inverted."""
    hashed ^= hashed >> 32
    hashed = hashed * pow(P3, -1, 2**64) & BITS64
    hashed ^= hashed >> 29 ^ hashed >> 58
    hashed = hashed * pow(P2, -1, 2**64) & BITS64
    hashed ^= hashed >> 33
    mixed = rotated((hashed - P4) * pow(P1, -1, 2**64) & BITS64, 64 - 27) ^ (P5 + 8)
    lane = rotated(mixed * pow(P1, -1, 2**64) & BITS64, 64 - 31) * pow(P2, -1, 2**64) & BITS64
    return lane.to_bytes(8, "little")


def test_owner_has_the_first_point_at_or_after_the_key(ring: Any) -> None:
    hash_ring = ring.HashRing(MEMBERS, points_per_weight=1)
    points = sorted((point, member) for member in MEMBERS for point in _points(ring.hash64(member), 1))
    for index, (point, member) in enumerate(points):
        following = points[(index + 1) % len(points)][1]
        assert hash_ring.owner(key_with_hash(point - 1)) == member
        assert hash_ring.owner(key_with_hash(point)) == member
        assert hash_ring.owner(key_with_hash(point + 1)) == following
    assert hash_ring.owner(key_with_hash(0)) == hash_ring.owner(key_with_hash(BITS64)) == points[0][1]


def test_equal_points_belong_to_the_smaller_name(ring: Any) -> None:
    small, large = "5uxikvf@kSxhzArN", "shard-01@a.local"  # found by search: equal hashes, so equal points
    assert ring.hash64(small) == ring.hash64(large)
    for members in ([small, large], [large, small]):
        hash_ring = ring.HashRing(members, POINTS)
        assert {tuple(hash_ring.owners(key, 2)) for key in KEYS[:100]} == {(small, large)}


def test_empty_ring_raises_no_member(ring: Any) -> None:
    for function in (ring.HashRing().owner, lambda key: ring.HashRing(["a"]).remove("a").owners(key, 1)):
        with pytest.raises(NoMember, match="empty"):
            function("k")


def test_add_of_an_existing_member_sets_its_weight(ring: Any) -> None:
    hash_ring = ring.HashRing(MEMBERS)
    assert hash_ring.add("a@h") == hash_ring
    assert hash_ring.add("a@h", 2).weights == {**dict.fromkeys(MEMBERS, 1), "a@h": 2}
    assert hash_ring.weights == dict.fromkeys(MEMBERS, 1)


def test_remove_of_an_unknown_member_changes_nothing(ring: Any) -> None:
    assert ring.HashRing(MEMBERS).remove("z@h") == ring.HashRing(MEMBERS)


def test_different_rings_have_different_digests(ring: Any) -> None:
    rings = [
        ring.HashRing(),
        ring.HashRing(["a", "b"]),
        ring.HashRing(["a", "b"], 256),
        ring.HashRing({"a": 1, "b": 2}),
        ring.HashRing({"a": 2, "b": 1}),
        ring.HashRing(["a=1;1:b"]),
    ]
    assert len({each.digest() for each in rings}) == len(rings)
    assert len(set(rings)) == len(rings)


def test_attributes_operators_and_pickle(ring: Any) -> None:
    hash_ring = ring.HashRing({"b": 2, "a": 1}, points_per_weight=4)
    assert hash_ring.members == ("a", "b")
    assert list(hash_ring.weights.items()) == [("a", 1), ("b", 2)]
    assert hash_ring.points_per_weight == 4
    assert len(hash_ring) == 2
    assert "a" in hash_ring
    assert "c" not in hash_ring
    assert hash_ring != {"a": 1, "b": 2}
    assert repr(hash_ring) == "HashRing({'a': 1, 'b': 2}, points_per_weight=4)"
    assert pickle.loads(pickle.dumps(hash_ring)) == hash_ring


def test_ring_of_node_names_returns_node_names(ring: Any) -> None:
    hash_ring = ring.HashRing([NodeName.parse("a@h:1"), NodeName.parse("b@h:2")])
    assert hash_ring.owner("k").port in (1, 2)
    assert hash_ring == ring.HashRing(["a@h:1", "b@h:2"])


@pytest.mark.parametrize(
    "members",
    [
        "abc",
        b"abc",
        None,
        7,
        [1],
        [""],
        ["\ud800"],
        [["a"]],
        ["x" * 65537],
        {"a": 0},
        {"a": -1},
        {"a": 1.5},
        {"a": True},
    ],
    ids=lambda members: repr(members)[:20],
)
def test_malformed_members_raise(ring: Any, members: Any) -> None:
    with pytest.raises(ConfigError):
        ring.HashRing(members)


def test_malformed_numbers_raise(ring: Any) -> None:
    hash_ring = ring.HashRing(["a"])
    for number in (0, -1, 1.5, True, "1", 2**70):
        with pytest.raises(ConfigError):
            hash_ring.owners("k", number)
        with pytest.raises(ConfigError):
            ring.HashRing(["a"], number)
        with pytest.raises(ConfigError):
            hash_ring.add("b", number)


def test_too_many_points_raise(ring: Any) -> None:
    with pytest.raises(ConfigError, match="at most 16777216 points"):
        ring.HashRing({"a": 1 << 24, "b": 1})
