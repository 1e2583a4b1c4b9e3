"""A short run of every fuzz target. For longer runs: ``python -m tests.fuzz``."""

import itertools
import subprocess
import sys
from collections.abc import Iterator
from random import Random

import pytest

from tests.fuzz.broadcast_targets import stop_nodes
from tests.fuzz.mutation import inputs
from tests.fuzz.targets import CORPUS, TARGETS, split_parts, with_parts

RUNS_COUNT = 3_000
SLOW_RUNS_COUNTS = {
    "array_bytes": 1_000,
    "array_structure": 500,
    "patterns": 200,
    "broadcasts": 300,
    "heads": 500,
    "record": 1_000,
}
SEED = 20_261_123


@pytest.fixture(autouse=True)
def nodes_are_stopped() -> Iterator[None]:
    yield
    stop_nodes()


def corpus_of(target: str) -> list[bytes]:
    return [path.read_bytes() for path in sorted((CORPUS / target).iterdir())]


@pytest.mark.parametrize("target", TARGETS)
def test_target_accepts_its_corpus(target: str) -> None:
    contents = corpus_of(target)
    assert contents
    for content in contents:
        TARGETS[target](content)


@pytest.mark.parametrize("target", TARGETS)
def test_target_accepts_the_changed_corpus(target: str) -> None:
    run = TARGETS[target]
    count = SLOW_RUNS_COUNTS.get(target, RUNS_COUNT)
    for content in itertools.islice(inputs(corpus_of(target), Random(SEED)), count):
        try:
            run(content)
        except Exception as error:
            error.add_note(f"replay: TARGETS[{target!r}](bytes.fromhex({content.hex()!r}))")
            raise


@pytest.mark.parametrize("target", TARGETS)
def test_target_accepts_random_bytes(target: str) -> None:
    random = Random(SEED)
    for size_bytes in range(200):
        TARGETS[target](random.randbytes(size_bytes))


def test_arrays_are_refused_where_numpy_cannot_be_imported() -> None:
    program = """
import sys
sys.modules["numpy"] = None
from tests.fuzz.targets import CORPUS, TARGETS
for name in ("array_bytes", "array_structure"):
    for path in (CORPUS / name).iterdir():
        TARGETS[name](path.read_bytes())
"""
    subprocess.run([sys.executable, "-c", program], cwd=CORPUS.parents[2], check=True, timeout=120)


def test_equal_seeds_give_equal_and_changed_inputs() -> None:
    corpus = [b"one seed", b"another seed"]
    first = list(itertools.islice(inputs(corpus, Random(1)), 100))
    assert first == list(itertools.islice(inputs(corpus, Random(1)), 100))
    assert len(set(first)) > 90


def test_fuzzer_finds_a_planted_error() -> None:
    def careless(content: bytes) -> None:
        if content and content[0] < len(content):
            content[content[0] + len(content) // 2]

    with pytest.raises(IndexError):
        for content in itertools.islice(inputs([bytes((3, 1, 1, 1, 1))], Random(SEED)), RUNS_COUNT):
            careless(content)


def test_split_parts_is_the_inverse_of_with_parts() -> None:
    assert split_parts(with_parts(b"", b"a", b"bc")) == [b"", b"a", b"bc"]
    assert split_parts(b"\0\5abc") == [b"abc"]
