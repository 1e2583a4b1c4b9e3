"""The compiled HashRing compared with the reference, for random members, weights and keys."""

from hypothesis import given, settings
from hypothesis import strategies as st

from tests import reference
from zmqcluster.native import hash_ring as compiled

SETTINGS = settings(max_examples=200)
WEIGHTS = st.dictionaries(st.text(min_size=1, max_size=5), st.integers(1, 4), min_size=1, max_size=8)
POINTS = st.sampled_from([1, 2, 3, 7, 64])
KEYS = st.lists(st.text() | st.binary(max_size=80), max_size=10)


@SETTINGS
@given(weights=WEIGHTS, points=POINTS, keys=KEYS, count=st.integers(1, 10))
def test_both_rings_return_the_same_owners(
    weights: dict[str, int], points: int, keys: list[str | bytes], count: int
) -> None:
    core, plain = compiled.HashRing(weights, points), reference.HashRing(weights, points)
    assert core.digest() == plain.digest()
    assert (core.members, core.weights) == (plain.members, plain.weights)
    assert [core.owner(key) for key in keys] == [plain.owner(key) for key in keys]
    assert [core.owners(key, count) for key in keys] == [plain.owners(key, count) for key in keys]


@SETTINGS
@given(weights=WEIGHTS, order=st.randoms(use_true_random=False), keys=KEYS)
def test_order_of_joins_has_no_effect(weights: dict[str, int], order: object, keys: list[str | bytes]) -> None:
    members = list(weights)
    order.shuffle(members)  # type: ignore[attr-defined]
    for module in (compiled, reference):
        grown = module.HashRing((), 5)
        for member in members:
            grown = grown.add(member, weights[member])
        whole = module.HashRing(weights, 5)
        assert grown == whole
        assert grown.digest() == whole.digest()
        assert [grown.owners(key, 3) for key in keys] == [whole.owners(key, 3) for key in keys]


@SETTINGS
@given(weights=WEIGHTS, index=st.integers(0), keys=KEYS)
def test_only_keys_of_the_removed_member_move(weights: dict[str, int], index: int, keys: list[str | bytes]) -> None:
    removed = sorted(weights)[index % len(weights)]
    for module in (compiled, reference):
        before = module.HashRing(weights, 5)
        after = before.remove(removed)
        for key in keys:
            expected = [member for member in before.owners(key, len(weights)) if member != removed]
            assert (after.owners(key, len(weights)) if len(after) else []) == expected


@SETTINGS
@given(key=st.text() | st.binary(max_size=200))
def test_both_hash64_are_equal(key: str | bytes) -> None:
    assert compiled.hash64(key) == reference.hash64(key)
