"""LeaseFile: a voter is not silent after its start if everybody that it lent names to has certainly ended."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from zmqcluster.cluster.strong_registry.peer_processes import LeaseFile

VOTER, PEER = "a@127.0.0.1:7101", "b@127.0.0.1:7102"


@pytest.fixture(scope="module")
def dead() -> int:
    """The number of an OS process that has ended."""
    process = subprocess.Popen([sys.executable, "-S", "-c", ""])
    process.wait()
    return process.pid


def record(run_dir: Path, voter: str = VOTER, registry: str = "names") -> LeaseFile:
    return LeaseFile(voter, registry, lambda: [run_dir])


def note(run_dir: Path, pid: int | None, monkeypatch: pytest.MonkeyPatch, dead: int) -> None:
    """Write the record of a voter that has ended since."""
    with monkeypatch.context() as patch:
        patch.setattr("os.getpid", lambda: dead)
        record(run_dir).add(PEER, pid)


def test_the_first_life_of_a_voter_is_not_silent(tmp_path: Path) -> None:
    assert record(tmp_path).is_clear


def test_a_voter_is_not_silent_when_its_former_life_and_all_lessees_have_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, dead: int
) -> None:
    note(tmp_path, dead, monkeypatch, dead)
    assert record(tmp_path).is_clear


@pytest.mark.parametrize("pid", [os.getppid(), None], ids=["it runs", "it is not seen here"])
def test_a_voter_is_silent_while_a_lessee_may_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, dead: int, pid: int | None
) -> None:
    note(tmp_path, pid, monkeypatch, dead)
    assert not record(tmp_path).is_clear
    assert record(tmp_path, registry="others").is_clear
    record(tmp_path).add(VOTER, None)  # the restarted node keeps the record, and does not forget the lessee
    assert PEER in next(tmp_path.glob("*.lent")).read_text()


def test_a_voter_that_starts_again_in_one_process_is_silent(tmp_path: Path) -> None:
    record(tmp_path).add(VOTER, None)
    assert not record(tmp_path).is_clear


def test_only_a_loopback_address_proves_that_earlier_lives_ran_on_this_host(tmp_path: Path) -> None:
    assert not record(tmp_path, "a@10.0.0.1:7101").is_clear


def test_in_a_simulation_nothing_is_proved() -> None:
    assert not LeaseFile(VOTER, "names", list).is_clear


def test_a_record_that_could_not_be_written_counts_as_unknown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    record(tmp_path).add(VOTER, None)

    def full(*_: object) -> None:
        raise OSError

    monkeypatch.setattr(Path, "replace", full)
    record(tmp_path).add(PEER, None)
    (path,) = tmp_path.iterdir()
    assert path.read_text() == ""
    assert not record(tmp_path).is_clear
