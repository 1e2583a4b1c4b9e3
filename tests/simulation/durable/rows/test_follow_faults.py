"""Under random faults, a reader of a Log always has a prefix of it; planted bugs are found. See follow_faults.py."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import pytest

from tests.simulation.durable.rows.follow_faults import Followers
from tests.simulation.planted_bugs import search_from
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.workers.follow.follower import Feed
from zmqcluster.durable.workers.follow.publisher import LogPublisher

pytestmark = pytest.mark.usefixtures("quiet")


@pytest.mark.seeds(range(0, 200, 10))
def test_faults_then_each_reader_has_each_item_once_and_in_order(seeds: Sequence[int]) -> None:
    Followers.run_seeds(seeds)


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    Followers.run_seeds(soak_seeds)


def test_seed_is_replayed_exactly(capsys: pytest.CaptureFixture[str]) -> None:
    Followers.run_seed(3, prints=True)
    first = capsys.readouterr().out
    Followers.run_seed(3, prints=True)
    assert "reads" in first and capsys.readouterr().out == first


def push_before_the_commit(patch: pytest.MonkeyPatch) -> None:
    take_changes = Committer.take_changes

    def take_and_push(writer: Committer, *arguments: Any) -> Any:
        taken = take_changes(writer, *arguments)
        for state in taken[0]:
            if state.rows is not None and state.rows._sent and (publish := writer.followed.get(state.store_key)):
                publish(state, state.rows._sent)
        return taken

    patch.setattr(Committer, "take_changes", take_and_push)


def pushes_are_trusted_to_arrive(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Feed, "doubt", lambda *_, **__: None)


def followers_are_never_removed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LogPublisher, "_remove", lambda *_: None)


@pytest.mark.parametrize(
    ("plant", "problem", "seed"),
    [
        (push_before_the_commit, "is not the next item of the committed log", 0),
        (pushes_are_trusted_to_arrive, "is behind", 11),
        (followers_are_never_removed, "keeps something", 0),
    ],
)
@pytest.mark.usefixtures("unshrunk")
@pytest.mark.always
def test_planted_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], problem: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=problem):
        Followers.run_seeds(search_from(seed))
