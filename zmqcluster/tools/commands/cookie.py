"""``cookie gen``: generate a cookie in a file that only its owner can read.

    $ python -m zmqcluster cookie gen cluster.cookie
    $ python -m zmqcluster node a@10.0.0.5 --cookie-file cluster.cookie

The default file is the one that nodes of this user read.
"""

import argparse
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.security.cookie import cookie_path, has_cookie_file, make_cookie_file
from zmqcluster.tools.commands.command import Command, Options, print_text


def _configure(options: argparse.ArgumentParser) -> None:
    actions = options.add_subparsers(dest="action", required=True, metavar="action")
    generate = actions.add_parser("gen", help="write a new cookie to a file of mode 0600", allow_abbrev=False)
    generate.add_argument("file", type=Path, nargs="?", metavar="FILE", help="default: the cookie file of this user")
    generate.add_argument("--force", action="store_true", help="replace an existing file")
    generate.add_argument("--strong", action="store_true", help="make key derivation 8 times as expensive")


def _perform(options: Options) -> None:
    path = options.file or cookie_path()
    if options.force:
        path.unlink(missing_ok=True)
    elif has_cookie_file(path):
        raise ConfigError(f"{path} exists; --force replaces it, and nodes with the old cookie are then refused")
    make_cookie_file(path, is_strong=options.strong)
    print_text(f"wrote {path}, mode 0600; copy it to every machine: ZMQCLUSTER_COOKIE_FILE, --cookie-file")


COOKIE = Command("generate a cookie for a cluster", _configure, _perform)
