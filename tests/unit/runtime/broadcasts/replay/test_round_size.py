"""The size of a replay's size follows the time of its rounds."""

from zmqcluster.runtime.broadcasts.replay.protocol.selection import RoundSize


def sizes_kib(*rounds_s: float) -> list[int]:
    size = RoundSize()
    sizes = []
    for round_s in rounds_s:
        size.on_round(round_s, 64 * 1024)
        sizes.append(size.size_bytes // 1024)
    return sizes


def test_fast_rounds_double_the_size_up_to_its_bound() -> None:
    assert sizes_kib(0, 0, 0, 0) == [16, 32, 64, 64]


def test_one_pause_only_halves_the_size() -> None:
    assert sizes_kib(0, 0, 0, 30, 0) == [16, 32, 64, 32, 64]


def test_slow_first_round_allows_no_slow_ones_after_a_fast_one() -> None:
    assert sizes_kib(5, 0.1, 1) == [16, 32, 16]


def test_size_grows_again_if_the_smallest_is_as_slow() -> None:
    assert sizes_kib(0, 0, 1, 1, 1, 1, 1) == [16, 32, 16, 8, 16, 32, 64]
