"""Cookie sources: their order, and files that are refused because others may read them."""

import errno
import os
import stat
import threading
from contextlib import nullcontext
from pathlib import Path

import pytest

from zmqcluster.errors import ConfigError, CookieFileError
from zmqcluster.network.transport.security.cookie import cookie_path, find_keyring, make_cookie_file, read_cookie_file
from zmqcluster.network.transport.security.keyring import Keyring


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("ZMQCLUSTER_COOKIE", raising=False)
    monkeypatch.delenv("ZMQCLUSTER_COOKIE_FILE", raising=False)
    return tmp_path


def write_file(path: Path, text: str = "a cookie\n", mode: int = 0o600) -> Path:
    path.write_text(text)
    path.chmod(mode)
    return path


def ids(*cookies: str) -> tuple[str, ...]:
    return Keyring(*cookies).ids()


def found(cookie: str | bytes | Path | Keyring | None = None) -> tuple[str, ...]:
    keyring = find_keyring(cookie)
    assert keyring is not None
    return keyring.ids()


def test_without_a_source_there_is_no_keyring() -> None:
    assert find_keyring(None) is None


def test_argument_comes_before_the_environment_and_that_before_the_file(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_file(home / ".zmqcluster.cookie", "from the file")
    assert found() == ids("from the file")
    monkeypatch.setenv("ZMQCLUSTER_COOKIE", "from the environment")
    assert found() == ids("from the environment")
    assert found("given") == ids("given")


def test_environment_names_another_file(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_COOKIE_FILE", str(write_file(home / "another", "from another file")))
    assert cookie_path() == home / "another"
    assert found() == ids("from another file")


def test_missing_file_named_by_the_environment_is_an_error(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_COOKIE_FILE", str(home / "missing"))
    with pytest.raises(CookieFileError, match=r"No such file.*`zmqcluster cookie gen "):
        find_keyring(None)


def test_empty_environment_variable_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_COOKIE", "")
    with pytest.raises(ConfigError, match="empty"):
        find_keyring(None)


def test_keyring_is_used_unchanged() -> None:
    keyring = Keyring("a", "b")
    assert find_keyring(keyring) is keyring


def test_each_line_of_a_file_is_a_cookie_and_the_first_is_the_primary(home: Path) -> None:
    path = write_file(home / "two", "  twenty random letters \n\nthe old one\n")
    assert found(path) == ids("twenty random letters", "the old one")


def test_missing_file_is_created_with_a_random_cookie_and_mode_0600(home: Path) -> None:
    before = os.umask(0)
    try:
        first = found(home / "made")
    finally:
        os.umask(before)
    assert stat.S_IMODE((home / "made").stat().st_mode) == 0o600
    assert found(home / "made") == first
    assert len((home / "made").read_text().strip()) == 32
    assert found(home / "made too") != first
    assert sorted(path.name for path in home.iterdir()) == ["made", "made too"]


def test_tilde_is_expanded(home: Path) -> None:
    assert make_cookie_file(Path("~/mine")) == home / "mine"
    assert found(Path("~/mine")) == ids((home / "mine").read_text().strip())
    assert make_cookie_file() == home / ".zmqcluster.cookie"


def test_threads_that_create_the_file_at_once_read_the_same_cookie(home: Path) -> None:
    read: list[list[str]] = []
    start = threading.Barrier(8)

    def make() -> None:
        start.wait()
        read.append(read_cookie_file(make_cookie_file(home / "shared")))

    threads = [threading.Thread(target=make) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(read) == 8
    assert read.count(read[0]) == 8


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o660, 0o644, 0o610, 0o777])
def test_file_that_others_may_access_is_refused(home: Path, mode: int) -> None:
    path = write_file(home / "open", mode=mode)
    with pytest.raises(CookieFileError, match="chmod 600") as caught:
        find_keyring(path)
    assert caught.value.path == str(path)
    assert f"{mode:04o}" in caught.value.problem


@pytest.mark.parametrize("mode", [0o600, 0o400])
def test_file_for_its_owner_only_is_accepted(home: Path, mode: int) -> None:
    assert found(write_file(home / "good", mode=mode)) == ids("a cookie")


@pytest.mark.parametrize(("text", "problem"), [("", "empty"), (" \n", "empty"), ("x" * 5_000, "longer than")])
def test_file_without_a_cookie_is_refused(home: Path, text: str, problem: str) -> None:
    with pytest.raises(CookieFileError, match=problem):
        find_keyring(write_file(home / "bad", text))


def test_binary_file_is_refused(home: Path) -> None:
    path = home / "binary"
    path.write_bytes(b"\xff\xfe")
    path.chmod(0o600)
    with pytest.raises(CookieFileError, match="not UTF-8 text"):
        find_keyring(path)


def test_directory_or_fifo_is_refused_without_blocking(home: Path) -> None:
    with pytest.raises(CookieFileError):
        find_keyring(home)
    os.mkfifo(home / "fifo", 0o600)
    with pytest.raises(CookieFileError, match="not a file"):
        find_keyring(home / "fifo")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change the owner of a file")
def test_file_of_another_user_is_refused(home: Path) -> None:
    path = write_file(home / "foreign")
    os.chown(path, 12345, 12345)
    with pytest.raises(CookieFileError, match="user 12345"):
        find_keyring(path)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to a group")
@pytest.mark.parametrize(
    ("mode", "group", "is_accepted"), [(0o440, 10001, True), (0o440, 10002, False), (0o444, 10001, False)]
)
def test_secret_that_kubernetes_mounts_for_the_group_of_the_pod_is_accepted(
    mode: int, group: int, is_accepted: bool, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = write_file(home / "mounted", mode=mode)
    os.chown(path, 0, group)
    monkeypatch.setattr(os, "geteuid", lambda: 10001)
    monkeypatch.setattr(os, "getgroups", lambda: [10001])
    with nullcontext() if is_accepted else pytest.raises(CookieFileError, match="others may use it"):
        assert read_cookie_file(path) == ["a cookie"]


def test_missing_directory_is_a_cookie_file_error(home: Path) -> None:
    with pytest.raises(CookieFileError, match="cannot be created"):
        find_keyring(home / "missing" / "cookie")


def test_home_directory_that_is_closed_to_us_has_no_cookie_file(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As the folder of root has for a service that root has started; root itself may look everywhere."""

    def refuse(path: Path) -> bool:
        raise PermissionError(errno.EACCES, "Permission denied", str(path))

    monkeypatch.setattr(Path, "exists", refuse)
    assert find_keyring(None) is None
    with pytest.raises(CookieFileError, match=f"HOME is '{home}': set that, ZMQCLUSTER_COOKIE_FILE"):
        make_cookie_file()


def test_user_without_a_home_directory_has_no_cookie_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("HOME")
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)  # as in a container with any user id
    assert find_keyring(None) is None
    with pytest.raises(CookieFileError, match="no home directory; set HOME or ZMQCLUSTER_COOKIE_FILE"):
        make_cookie_file()


def test_home_directory_that_does_not_exist_then_the_error_names_the_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "missing"))
    assert find_keyring(None) is None
    with pytest.raises(CookieFileError, match=r"No such file or directory; HOME is '.*missing': set that"):
        make_cookie_file()


def test_byte_order_mark_is_ignored(home: Path) -> None:
    assert found(write_file(home / "marked", "\ufeffa cookie\r\n")) == ids("a cookie")
    assert found(write_file(home / "blank", "\ufeff\na cookie")) == ids("a cookie")


@pytest.mark.parametrize(
    ("text", "encoding", "problem"),
    [("a cookie\n\ufeff", "utf-8", "byte order mark after its start"), ("a cookie", "utf-16", "save it as UTF-8")],
)
def test_file_with_an_unusable_mark_is_refused(home: Path, text: str, encoding: str, problem: str) -> None:
    path = write_file(home / "marked")
    path.write_text(text, encoding)
    with pytest.raises(CookieFileError, match=problem):
        read_cookie_file(path)
