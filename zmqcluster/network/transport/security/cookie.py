"""Cookie sources: the program, the environment, or a file that only its owner can read.

    cookie="..."  >  $ZMQCLUSTER_COOKIE  >  the cookie file, if there is one  >  none: no TCP at all

The cookie file is $ZMQCLUSTER_COOKIE_FILE, else ~/.zmqcluster.cookie. It has one cookie per line; the first is used,
all are accepted. Copy it to the other machines. ``cookie=Path(...)`` names another file, and creates it if it is
missing.

Rules: a file that others may read is refused, unless root has opened it to a group of ours, as for a mounted secret.
Where there is no home directory, or it is another user's and closed to us, there is no file. Source: ~/.erlang.cookie.
"""

import contextlib
import os
import secrets
import stat
from pathlib import Path

from zmqcluster.errors import CookieFileError
from zmqcluster.network.transport.security.keyring import STRONG_PREFIX, Keyring

CookieSource = str | bytes | Path | Keyring
VARIABLE = "ZMQCLUSTER_COOKIE"
FILE_VARIABLE = "ZMQCLUSTER_COOKIE_FILE"
GENERATE_ADVICE = "run `zmqcluster cookie gen` once, and copy the file that it writes to each host"
FILE_NAME = ".zmqcluster.cookie"
FILE_BYTES_MAX = 4_096
RANDOM_BYTES = 24  # of a generated cookie, which has 32 letters
OTHERS = stat.S_IRWXG | stat.S_IRWXO
BYTE_ORDER_MARK = "\ufeff"


def find_keyring(cookie: CookieSource | None) -> Keyring | None:
    """Return the keyring of ``cookie``; if that is None, the keyring of the environment or of the cookie file.

    Returns:
        None: no source has a cookie.
    Raises:
        ConfigError: a cookie is empty.
        CookieFileError: the file cannot be used; the message says why.
    """
    if isinstance(cookie, Keyring):
        return cookie
    if isinstance(cookie, Path):
        return Keyring(*read_cookie_file(make_cookie_file(cookie)))
    if cookie is not None:
        return Keyring(cookie)
    if VARIABLE in os.environ:
        return Keyring(os.environ[VARIABLE])
    if FILE_VARIABLE in os.environ or _is_in_home():
        return Keyring(*read_cookie_file(cookie_path()))
    return None


def _is_in_home() -> bool:
    """Whether this user's home directory has a cookie file."""
    try:
        return has_cookie_file(cookie_path())
    except CookieFileError:  # a service that root has started may still have HOME=/root
        return False


def has_cookie_file(path: Path) -> bool:
    """Return whether the file exists. Raises CookieFileError if its folder is closed to this user."""
    try:
        return path.exists()
    except PermissionError as error:
        raise CookieFileError(str(path), _problem(path, error)) from error


def cookie_path() -> Path:
    """Return the path of this user's cookie file; the file may not exist.

    Raises:
        CookieFileError: it would be in the home directory, and this user has none.
    """
    named = os.environ.get(FILE_VARIABLE)
    if named:
        return Path(named)
    try:
        return Path("~").expanduser() / FILE_NAME
    except RuntimeError as error:
        raise CookieFileError(
            f"~/{FILE_NAME}", f"this user has no home directory; set HOME or {FILE_VARIABLE}"
        ) from error


def read_cookie_file(path: Path) -> list[str]:
    """Return the cookies in a file, the one to use first.

    Raises:
        CookieFileError: the file is missing, belongs to another user, has no cookie, or others may read it.
    """
    path = path.expanduser()
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # else opening a FIFO blocks
    except OSError as error:
        problem = _problem(path, error)
        if isinstance(error, FileNotFoundError):
            problem += f"; copy it from another host, or for a first one run `zmqcluster cookie gen {path}`"
        raise CookieFileError(str(path), problem) from error
    try:
        _check(path, os.fstat(fd))
        content = os.read(fd, FILE_BYTES_MAX + 1)
    finally:
        os.close(fd)
    return _cookies(path, content)


def _problem(path: Path, error: OSError) -> str:
    """Return the system's error text, with advice if the file would be in an unusable home directory."""
    text = error.strerror or str(error)
    if path.name != FILE_NAME or not isinstance(error, PermissionError | FileNotFoundError):
        return text
    return f"{text}; HOME is {os.environ.get('HOME')!r}: set that, {FILE_VARIABLE} or {VARIABLE}"


def _check(path: Path, found: os.stat_result) -> None:
    if not stat.S_ISREG(found.st_mode):
        raise CookieFileError(str(path), "it is not a file")
    if found.st_uid not in (os.geteuid(), 0):
        raise CookieFileError(str(path), f"it belongs to user {found.st_uid}, not to us")
    if found.st_mode & OTHERS and not _is_for_our_group(found):
        raise CookieFileError(str(path), f"others may use it, its mode is {stat.S_IMODE(found.st_mode):04o}: chmod 600")


def _is_for_our_group(found: os.stat_result) -> bool:
    """Whether root lets one group read the file, and we are in it: this is how Kubernetes mounts a secret."""
    is_readable = found.st_uid == 0 and found.st_mode & OTHERS == stat.S_IRGRP
    return is_readable and found.st_gid in (os.getegid(), *os.getgroups()) and os.geteuid() != 0


def _cookies(path: Path, content: bytes) -> list[str]:
    if len(content) > FILE_BYTES_MAX:
        raise CookieFileError(str(path), f"it is longer than {FILE_BYTES_MAX} bytes")
    try:
        text = content.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise CookieFileError(str(path), "it is not UTF-8 text: save it as UTF-8") from None
    if BYTE_ORDER_MARK in text:  # alone on its line, it would be a cookie that anybody can guess
        raise CookieFileError(str(path), "it has a byte order mark after its start: remove that invisible character")
    cookies = [line.strip() for line in text.splitlines() if line.strip()]
    if not cookies:
        raise CookieFileError(str(path), "it is empty")
    return cookies


def make_cookie_file(path: Path | None = None, *, is_strong: bool = False) -> Path:
    """Return the path of a cookie file. If it does not exist, create it with a random cookie and mode 0600.

    If several processes create it at once, all read the same cookie.

    Args:
        path: by default ``cookie_path()``.
        is_strong: its keys are derived as ``STRONG_PREFIX`` says.
    Raises:
        CookieFileError: the file cannot be created.
    """
    path = (path or cookie_path()).expanduser()
    if has_cookie_file(path):
        return path
    draft = path.with_name(f"{path.name}.{secrets.token_hex(8)}")
    try:
        fd = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            os.write(fd, f"{STRONG_PREFIX if is_strong else ''}{secrets.token_urlsafe(RANDOM_BYTES)}\n".encode())
        finally:
            os.close(fd)
        with contextlib.suppress(FileExistsError):  # another process was faster
            os.link(draft, path)
    except OSError as error:
        raise CookieFileError(str(path), f"it cannot be created: {_problem(path, error)}") from error
    finally:
        draft.unlink(missing_ok=True)
    return path
