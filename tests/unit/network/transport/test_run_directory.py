"""Run directories: which there are, their permissions, and the endpoints in them."""

import errno
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.transport import run_directory as module
from zmqcluster.network.transport.run_directory import (
    SEARCH_S,
    RunDirectories,
    is_in_run_directory,
    local_endpoint,
    run_directory,
    socket_path,
    usable_endpoint,
)

NAME = NodeName.parse("orders@127.0.0.1:7101")


def test_run_directory_is_created_with_mode_0700(tmp_path: Path) -> None:
    path = run_directory(tmp_path / "deep" / "run")
    assert path.stat().st_mode & 0o777 == 0o700
    assert run_directory(path) == path


def test_parent_directories_are_not_writable_for_others_if_the_umask_is_0(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        path = run_directory(tmp_path / "parent" / "deep" / "run")
    finally:
        os.umask(before)
    assert [each.stat().st_mode & 0o777 for each in (path, *path.parents[:2])] == [0o700, 0o755, 0o755]


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A host of its own: its directories are in a temporary one, and no variable is set."""
    with tempfile.TemporaryDirectory(prefix="zc-", dir="/tmp") as folder:  # pytest's own are too deep for sockets
        yield host_in(Path(folder), monkeypatch)


def host_in(path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for variable in ("ZMQCLUSTER_RUN_DIR", "XDG_RUNTIME_DIR"):
        monkeypatch.delenv(variable, raising=False)
    for name in ("tmp", "shm", f"login/{os.getuid()}"):
        (path / name).mkdir(parents=True)
    monkeypatch.setattr("tempfile.tempdir", str(path / "tmp"))
    monkeypatch.setattr(module, "TEMPORARY_DIRECTORY", path / "tmp")
    monkeypatch.setattr(module, "SHARED_MEMORY", path / "shm")
    monkeypatch.setattr(module, "LOGIN_DIRECTORY", str(path / "login"))
    return path


def opened(host: Path) -> list[str]:
    """The run directories, without the number of the pid namespace."""
    paths = [str(path.relative_to(host)) for path in RunDirectories().open()]
    return [path.rpartition("-")[0] if path.startswith("shm") and path.count("-") == 2 else path for path in paths]


USER = f"zmqcluster-{os.getuid()}"
TMP, LOGIN, SHM = f"tmp/{USER}", f"login/{os.getuid()}/zmqcluster", f"shm/{USER}"


def test_named_run_directory_is_the_only_one(host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(host / "named"))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(host / "xdg"))
    assert opened(host) == ["named"]
    assert RunDirectories(host / "explicit").open() == (host / "explicit",)


@pytest.mark.parametrize(
    ("runtime", "temporary", "expected"),
    [
        (None, "tmp", [TMP, LOGIN, SHM]),
        ("xdg", "tmp", ["xdg/zmqcluster", TMP, LOGIN, SHM]),
        (f"login/{os.getuid()}", "tmp", [LOGIN, TMP, SHM]),
        (None, "other", [f"other/{USER}", LOGIN, TMP, SHM]),
    ],
)
def test_default_run_directories_cover_every_environment_in_order(
    host: Path, monkeypatch: pytest.MonkeyPatch, runtime: str | None, temporary: str, expected: list[str]
) -> None:
    if runtime:
        monkeypatch.setenv("XDG_RUNTIME_DIR", str(host / runtime))
    monkeypatch.setattr("tempfile.tempdir", str(host / temporary))
    assert opened(host) == expected


def test_directory_whose_path_is_too_long_for_sockets_is_left_out(host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(host / ("x" * 100)))
    assert opened(host) == [LOGIN, TMP, SHM]
    run_dirs = RunDirectories()
    run_dirs.open()
    assert run_dirs.problems == set(), "macOS has such a $TMPDIR, so each start would warn"


def test_one_directory_with_two_paths_counts_once(host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (host / "link").symlink_to(host / "tmp")
    monkeypatch.setattr("tempfile.tempdir", str(host / "link"))
    assert opened(host) == [f"link/{USER}", LOGIN, SHM]


def test_login_directory_that_comes_and_goes_is_used_while_it_exists(
    host: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_dirs, login = RunDirectories(), host / LOGIN
    assert login in run_dirs.open()
    login.rmdir()
    login.parent.rmdir()
    assert login not in run_dirs.open()
    assert login in run_dirs.seen
    login.parent.mkdir()
    now_s = time.monotonic()
    monkeypatch.setattr(time, "monotonic", lambda: now_s + SEARCH_S)
    assert login in run_dirs.open()


def test_without_any_directory_the_error_names_each_and_the_variable(
    host: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("tmp", "shm", f"login/{os.getuid()}"):
        (host / name / USER).touch()
    (host / LOGIN).touch()
    monkeypatch.setattr(module, "PID_NAMESPACE", host / "missing")
    with pytest.raises(ConfigError, match=f"{TMP}.*{LOGIN}.*{SHM}.*set ZMQCLUSTER_RUN_DIR"):
        RunDirectories().open()


def owned_by_another(monkeypatch: pytest.MonkeyPatch, *others: Path) -> None:
    """Let ``others`` look as if another user had created them."""

    def changed(found: os.stat_result, path: object) -> os.stat_result:
        uid = os.getuid() + 1 if Path(str(path)) in others else found.st_uid
        return os.stat_result((*found[:4], uid, *found[5:10]))

    real_stat, real_lstat = os.stat, os.lstat
    monkeypatch.setattr("os.stat", lambda path, **options: changed(real_stat(path, **options), path))
    monkeypatch.setattr("os.lstat", lambda path, **options: changed(real_lstat(path, **options), path))


def test_predictable_paths_that_another_user_has_taken_neither_block_nor_are_trusted(
    host: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (host / f"login/{os.getuid()}").rmdir()
    _, shared = RunDirectories().open()
    owned_by_another(monkeypatch, host / TMP, shared)
    (first,) = RunDirectories().open()
    assert first.parent == shared.parent and first.name.startswith(f"{shared.name}.")
    assert first.stat().st_mode & 0o777 == 0o700
    assert RunDirectories().open() == (first,), "the next process finds the same"


def test_usual_directory_of_another_user_is_reported(host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (host / TMP).mkdir(mode=0o700)
    owned_by_another(monkeypatch, host / TMP)
    run_dirs = RunDirectories()
    run_dirs.open()
    assert run_dirs.problems == {f"run directory {host / TMP} belongs to user {os.getuid() + 1}, not to us"}


def test_read_only_place_is_left_out_without_a_report(host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As the root of many containers is."""
    real_mkdir = Path.mkdir

    def mkdir(path: Path, *rest: object, **options: object) -> None:
        if path == host / TMP:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        real_mkdir(path, *rest, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(Path, "mkdir", mkdir)
    run_dirs = RunDirectories()
    assert host / TMP not in run_dirs.open()
    assert run_dirs.problems == set()


def test_runtime_directory_of_another_user_is_not_used(host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As after ``su``, which keeps the variable."""
    (host / "xdg").mkdir()
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(host / "xdg"))
    owned_by_another(monkeypatch, host / "xdg")
    assert opened(host) == [TMP, LOGIN, SHM]


def test_run_directory_of_another_user_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    owner = tmp_path.stat().st_uid
    monkeypatch.setattr("os.getuid", lambda: owner + 1)
    with pytest.raises(ConfigError, match=f"belongs to user {owner}"):
        run_directory(tmp_path)


def test_run_directory_that_others_may_write_to_is_refused(tmp_path: Path) -> None:
    tmp_path.chmod(0o777)
    with pytest.raises(ConfigError, match="chmod 700"):
        run_directory(tmp_path)


def test_run_directory_that_is_a_symlink_or_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path)
    (tmp_path / "file").touch()
    with pytest.raises(ConfigError, match="not a directory"):
        run_directory(tmp_path / "link")
    with pytest.raises(ConfigError, match="exists"):
        run_directory(tmp_path / "file")


def test_socket_paths_differ_by_name_and_suffix(tmp_path: Path) -> None:
    paths = {socket_path(tmp_path, name, suffix) for name in ("a@h", "b@h") for suffix in (".ipc", ".lock")}
    assert len(paths) == 4
    assert socket_path(tmp_path, "a@h") in paths


def test_run_directory_with_a_path_too_long_for_sockets_is_a_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="too long"):
        socket_path(tmp_path / ("x" * 100), NAME)


@pytest.mark.parametrize(
    ("name", "own_host", "is_local"),
    [
        ("a@127.0.0.1:7101", "", True),
        ("a@127.3.2.1:7101", "", True),
        ("a@localhost", "", True),
        ("a@[::1]:7101", "", True),
        ("a@10.0.0.7", "10.0.0.7", True),
        ("a@10.0.0.7", "10.0.0.8", False),
        ("a@10.0.0.7", "", False),
    ],
)
def test_local_endpoint_exists_only_for_nodes_of_this_host(
    tmp_path: Path, name: str, own_host: str, is_local: bool
) -> None:
    node = NodeName.parse(name)
    assert local_endpoint(node, [tmp_path], own_host) is None
    path = socket_path(tmp_path, node)
    path.touch()
    assert local_endpoint(node, [tmp_path], own_host) == (f"ipc://{path}" if is_local else None)


def test_usable_endpoint_is_the_first_that_exists(tmp_path: Path) -> None:
    path = tmp_path / "a.ipc"
    endpoints = (f"ipc://{path}", "tcp://10.0.0.7:7101")
    assert usable_endpoint(endpoints, [tmp_path]) == endpoints[1]
    path.touch()
    assert usable_endpoint(endpoints, [tmp_path]) == endpoints[0]
    assert usable_endpoint((), [tmp_path]) is None


def test_socket_of_a_peer_is_found_in_any_run_directory(tmp_path: Path) -> None:
    """The peer tells the path in its preferred directory, which may differ from ours."""
    ours, common = run_directory(tmp_path / "ours"), run_directory(tmp_path / "common")
    path = socket_path(common, NAME)
    path.touch()
    assert usable_endpoint((f"ipc:///run/user/7/zmqcluster/{path.name}",), [ours, common]) == f"ipc://{path}"
    assert local_endpoint(NAME, [ours, common]) == f"ipc://{path}"


def test_socket_in_another_directory_is_not_usable(tmp_path: Path) -> None:
    elsewhere = tmp_path / "elsewhere" / "a.ipc"
    elsewhere.parent.mkdir()
    elsewhere.touch()
    assert usable_endpoint((f"ipc://{elsewhere}",), [tmp_path]) is None
    assert usable_endpoint((f"ipc://{tmp_path}/elsewhere/../elsewhere/a.ipc",), [tmp_path]) is None


def test_socket_in_a_run_directory_that_another_user_replaced_is_not_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "a.ipc"
    path.touch()
    assert is_in_run_directory(f"ipc://{path}", [tmp_path])
    monkeypatch.setattr("os.getuid", lambda: tmp_path.stat().st_uid + 1)
    assert not is_in_run_directory(f"ipc://{path}", [tmp_path])
    assert usable_endpoint((f"ipc://{path}", "tcp://10.0.0.7:7101"), [tmp_path]) == "tcp://10.0.0.7:7101"
