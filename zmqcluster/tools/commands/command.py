"""Base of the commands of ``python -m zmqcluster``: exit codes, common options and output.

    COMMANDS["ping"] = Command(about, configure, perform)    configure adds the options, perform returns the exit code

Exit codes: 0 done, 1 the other node cannot be reached or refuses, 2 wrong arguments or settings, 130 interrupted
before its end; ``doctor`` has more. Results go to stdout, remarks about them to stderr. Both pass through
``print_text`` and ``print_remark``, which escape them; only lines of JSON are printed as they are.
"""

import argparse
import codecs
import json
import math
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, get_args

from zmqcluster.network.transport.security.auth_mechanisms import Encryption
from zmqcluster.network.transport.security.cookie import find_keyring, read_cookie_file
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.program.settings import find_settings
from zmqcluster.support.shown_text import printable, printable_lines

DONE, FAILED, WRONG, INTERRUPTED = 0, 1, 2, 130
EVERY_S = 1.0  # default interval of commands that repeat
CLEAR_SCREEN = "\x1b[H\x1b[2J"

Options = argparse.Namespace


@dataclass(frozen=True, slots=True)
class Command:
    """A command. ``configure`` adds its options; ``perform`` runs it and returns the exit code, None for 0."""

    about: str
    configure: Callable[[argparse.ArgumentParser], None]
    perform: Callable[[Options], int | None]
    has_own_cluster: bool = False  # its nodes must not meet those of the user, which have another cookie
    is_endless: Callable[[Options], bool] = lambda _: False  # it runs until Ctrl-C, which is then no failure


def add_security(options: argparse.ArgumentParser) -> None:
    """Add the options for the cluster name, the cookie and the encryption."""
    options.add_argument("--cluster", help="name of the cluster; default: from the settings")
    group = options.add_mutually_exclusive_group()
    group.add_argument("--cookie", help="cookie of the cluster; all users of this host can see it")
    group.add_argument("--cookie-file", type=Path, metavar="FILE", help="file with the cookies, one per line")
    options.add_argument("--encryption", choices=get_args(Encryption), help="must match the setting of the nodes")


def keyring_of(options: Options) -> Keyring | None:
    """Return the cookies of the options, else those that a node of this user would have; None if there are none.

    Raises:
        ConfigError: the file cannot be read, or other users can read it.
    """
    if options.cookie_file is not None:
        return Keyring(*read_cookie_file(options.cookie_file))
    found = find_settings().get("cookie")
    return find_keyring(options.cookie or (found.value if found else None))


def security_of(options: Options) -> dict[str, Any]:
    """Return the arguments of ``Node`` that the options of ``add_security`` stand for. Raises as ``keyring_of``."""
    found = {name: setting.value for name, setting in find_settings().items() if name in ("cluster", "encryption")}
    given = {name: value for name in ("cluster", "encryption") if (value := getattr(options, name)) is not None}
    return {"cookie": keyring_of(options), **found, **given}


def non_negative(text: str) -> float:
    """Parse a finite number of at least 0; a ``type`` for argparse."""
    try:
        number = float(text)
    except ValueError:
        number = math.nan
    if not 0 <= number < math.inf:
        raise argparse.ArgumentTypeError(f"it takes a number of at least 0, not {text!r}")
    return number


def non_negative_int(text: str) -> int:
    """Parse an integer of at least 0; a ``type`` for argparse."""
    try:
        number = int(text)
    except ValueError:
        number = -1
    if number < 0:
        raise argparse.ArgumentTypeError(f"it takes a whole number of at least 0, not {text!r}")
    return number


def utf_8_text(text: str) -> str:
    """Check an argument that is sent or stored, unlike a path; a ``type`` for argparse."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise argparse.ArgumentTypeError(f"it takes text in UTF-8, not {text!r}") from None
    return text


def json_or_text(text: str) -> Any:
    """Return ``text`` parsed as JSON, or unchanged if it is not JSON: ``5`` is a number, ``"5"`` and ``five`` text."""
    try:
        return json.loads(text)
    except ValueError:
        return text


def writes_utf_8() -> bool:
    """Whether stdout takes all characters, which it does not in some locales."""
    return codecs.lookup(getattr(sys.stdout, "encoding", None) or "utf-8").name == "utf-8"


def to_json(value: object) -> str:
    """Return ``value`` as JSON for stdout. Raises TypeError or ValueError."""
    text = json.dumps(value, ensure_ascii=not writes_utf_8())
    return printable(text) if sys.stdout.isatty() else text


def print_text(*lines: str, is_repeated: bool = False) -> None:
    """Print a result, each of ``lines`` as one line; on a terminal a repeated text replaces the last one."""
    clear = CLEAR_SCREEN if is_repeated and sys.stdout.isatty() else ""
    text = "".join(f"{printable(line)}\n" for line in lines)
    print(f"{clear}{text}", end="", flush=True)  # one write, also when unbuffered: several nodes may share the output


def print_remark(text: str) -> None:
    """Print a remark or an error to stderr. Further lines are indented, so that none passes for another remark."""
    print(printable_lines(text).replace("\n", "\n  "), file=sys.stderr)
