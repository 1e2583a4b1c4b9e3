"""Name locks: one holder for each name in all run directories, also after a cleaning job."""

import errno
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from zmqcluster.errors import ConfigError, NameInUse
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.name_lock import (
    TOUCH_S,
    NameHolder,
    NameLock,
    NameLocks,
    read_loop_lag_ms,
    requires_cookie,
)
from zmqcluster.network.transport.run_directory import LOCK_SUFFIX, socket_path

NAME = NodeName.parse("orders@127.0.0.1:7101")


def test_name_has_one_holder_at_a_time(tmp_path: Path) -> None:
    first, second = NameLock(tmp_path, NAME), NameLock(tmp_path, NAME)
    first.acquire()
    with pytest.raises(NameInUse, match=NAME):
        second.acquire()
    first.release()
    first.release()
    second.acquire()
    second.release()
    assert list(tmp_path.iterdir()) == []


def test_full_disk_is_a_config_error_and_leaves_the_name_free(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    lock = NameLock(tmp_path, NAME)
    with monkeypatch.context() as patch:
        patch.setattr("os.pwrite", full)
        with pytest.raises(ConfigError, match=f"{tmp_path}: No space left"):
            lock.acquire()
    lock.release()
    assert list(tmp_path.iterdir()) == []


def test_two_names_have_two_locks(tmp_path: Path) -> None:
    locks = [NameLock(tmp_path, name) for name in ("a@h", "b@h")]
    for lock in locks:
        lock.acquire()
    assert len(list(tmp_path.iterdir())) == 2
    for lock in locks:
        lock.release()


def test_lock_on_a_removed_file_is_acquired_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # The holder releases the name between open and flock of the next one, which then locks a removed file.
    holder, late, third = (NameLock(tmp_path, NAME) for _ in range(3))
    holder.acquire()
    real_open = os.open

    def open_then_release(path: Path, *rest: int) -> int:
        fd = real_open(path, *rest)
        holder.release()
        return fd

    monkeypatch.setattr("os.open", open_then_release)
    late.acquire()
    with pytest.raises(NameInUse):
        third.acquire()
    late.release()


# --- in several directories


@pytest.fixture
def directories(tmp_path: Path) -> list[Path]:
    paths = [tmp_path / "b", tmp_path / "a"]
    for path in paths:
        path.mkdir(mode=0o700)
    return paths


def acquired(directories: Sequence[Path] | Callable[[], Sequence[Path]]) -> NameLocks:
    locks = NameLocks(NAME, directories if callable(directories) else lambda: directories)
    locks.acquire()
    return locks


def clean(directory: Path) -> None:
    for path in directory.iterdir():
        path.unlink()


def test_name_is_held_in_all_directories_and_refused_in_each(directories: list[Path]) -> None:
    locks = acquired(directories)
    assert list(locks.held) == directories
    for directory in directories:
        with pytest.raises(NameInUse):
            acquired([directory])
    locks.release()
    assert [list(directory.iterdir()) for directory in directories] == [[], []]


def test_name_in_use_in_one_directory_then_held_in_none(directories: list[Path]) -> None:
    locks = acquired(directories[:1])
    with pytest.raises(NameInUse):
        acquired(directories)
    acquired(directories[1:]).release()
    locks.release()


def test_removed_lock_is_acquired_again_with_its_text(directories: list[Path]) -> None:
    locks = acquired(directories)
    locks.write_holder("tcp://127.0.0.1:7101", has_cookie=False)
    clean(directories[0])
    locks.keep()
    with pytest.raises(NameInUse, match=r"this program runs it at tcp://127\.0\.0\.1:7101: use that node"):
        acquired(directories[:1])
    assert not requires_cookie(directories[:1], NAME)


def test_removed_directory_is_no_error_and_used_again_when_it_is_back(directories: list[Path]) -> None:
    """As the directory of a login session."""
    locks = acquired(lambda: [directory for directory in directories if directory.exists()])
    clean(directories[0])
    directories[0].rmdir()
    locks.keep()
    assert list(locks.held) == directories[1:]
    directories[0].mkdir(mode=0o700)
    locks.keep()
    assert list(locks.held) == directories


def test_name_taken_after_a_cleanup_is_reported_and_its_lock_stays(
    directories: list[Path],
) -> None:
    locks = acquired(directories)
    clean(directories[0])
    other = acquired(directories[:1])
    locks.keep()
    assert locks.problems == {}, "it may only have tested whether the lock is held"
    locks.keep()
    assert "is in use" in locks.problems[directories[0]]
    locks.release()
    assert list(other.held) == directories[:1] and list(directories[0].iterdir()) != []
    other.release()


def full_disk(monkeypatch: pytest.MonkeyPatch, *full: Path) -> None:
    """Let nothing be written to the lock files in ``full``."""
    real_pwrite = os.pwrite

    def pwrite(fd: int, text: bytes, offset: int) -> int:
        if any(os.path.samestat(os.fstat(fd), path.stat()) for directory in full for path in directory.iterdir()):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return real_pwrite(fd, text, offset)

    monkeypatch.setattr("os.pwrite", pwrite)


def test_full_disk_is_named_and_the_other_directory_is_used(
    directories: list[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    full_disk(monkeypatch, directories[0])
    locks = acquired(directories)
    assert list(locks.held) == directories[1:]
    assert locks.problems == {directories[0]: f"run directory {directories[0]}: No space left on device"}


def test_only_full_disks_are_a_config_error_that_names_all(
    directories: list[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    full_disk(monkeypatch, *directories)
    with pytest.raises(ConfigError, match=r"/a: No space left.*/b: No space left.*ZMQCLUSTER_RUN_DIR"):
        acquired(directories)
    assert [list(directory.iterdir()) for directory in directories] == [[], []]


def test_files_are_kept_young_so_that_cleaning_jobs_leave_them(
    directories: list[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    entry = directories[0] / "entry"
    entry.touch()
    locks = NameLocks(NAME, lambda: directories, lambda directory: [directory / "entry"])
    locks.acquire()
    files = [entry, *(socket_path(directory, NAME, LOCK_SUFFIX) for directory in directories)]
    for path in files:
        os.utime(path, (0, 0))
    now_s = time.monotonic()
    monkeypatch.setattr(time, "monotonic", lambda: now_s + TOUCH_S)
    locks.keep()
    assert all(path.stat().st_mtime > 0 and path.stat().st_atime > 0 for path in files)


# --- lag of the event loop


def test_lag_grows_until_the_loop_turns(directories: list[Path], monkeypatch: pytest.MonkeyPatch) -> None:
    now_ns = 5_000_000_000
    monkeypatch.setattr(time, "monotonic_ns", lambda: now_ns)
    monkeypatch.setattr(time, "monotonic", lambda: now_ns / 1e9)
    locks = acquired(directories)
    assert read_loop_lag_ms(directories, NAME) is None
    locks.write_turned()
    now_ns += 600_000_000
    assert read_loop_lag_ms(directories, NAME) == 600
    locks.write_turned()
    assert read_loop_lag_ms(directories, NAME) == 0


def test_lag_of_a_node_that_does_not_run_is_unknown(tmp_path: Path) -> None:
    assert read_loop_lag_ms([tmp_path], NAME) is None


# --- the process that holds a name

HOLD = f"""
import sys, pathlib
from zmqcluster.network.transport.name_lock import NameLock
lock = NameLock(pathlib.Path(sys.argv[1]), {str(NAME)!r})
lock.acquire()
print("held", flush=True)
sys.stdin.readline()
lock.release()
print("released", flush=True)
sys.stdin.readline()
"""


def test_a_holder_has_ended_when_its_process_has_and_not_when_its_lock_is_free(tmp_path: Path) -> None:
    assert NameHolder.find([tmp_path], NAME) is None
    for releases in (False, True):
        command = [sys.executable, "-c", HOLD, str(tmp_path)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdin and process.stdout and process.stdout.readline() == "held\n"
            holder = NameHolder.find([tmp_path], NAME)
            assert holder is not None and not holder.has_ended()
            if releases:
                print("release", file=process.stdin, flush=True)
                assert process.stdout.readline() == "released\n"
                assert not holder.has_ended()
            process.kill()
        assert holder.has_ended()
        holder.close()
