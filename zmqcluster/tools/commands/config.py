"""``config``: print each setting of a node, and where its value comes from.

$ ZMQCLUSTER_NAME=shop@10.0.0.5 python -m zmqcluster config
SETTING     VALUE          FROM
name        shop@10.0.0.5  $ZMQCLUSTER_NAME
cookie      key 1f09ab3c   ~/.zmqcluster.cookie
cluster     zmqcluster     the default
"""

import argparse
import inspect
import os
from pathlib import Path
from typing import Any

from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.security.cookie import cookie_path, find_keyring
from zmqcluster.program.settings import COOKIE_VARIABLES, PARSERS, ProgramSettings, Setting, find_settings
from zmqcluster.runtime.node import Node
from zmqcluster.stores.store_address import without_password
from zmqcluster.tools.commands.command import Command, Options, print_text
from zmqcluster.tools.monitoring.text_table import columns

DEFAULT = "the default"


def _configure(_: argparse.ArgumentParser) -> None:
    """It has no options."""


def _perform(_: Options) -> None:
    found = find_settings()
    defaults = {**inspect.signature(ProgramSettings).parameters, **inspect.signature(Node).parameters}
    settings = {name: found.get(name) or Setting(defaults[name].default, DEFAULT) for name in PARSERS}
    if "store" in found:
        settings["store"] = Setting(without_password(str(found["store"].value)), found["store"].source)
    rows = [(name, _shown(setting.value), setting.source) for name, setting in settings.items()]
    rows.insert(1, ("cookie", *_cookie(found.get("cookie"))))
    print_text(*columns(("SETTING", "VALUE", "FROM"), rows))


def _cookie(found: Setting | None) -> tuple[str, str]:
    """Return the ids of the keys, which reveal no cookie, and the source."""
    keyring = find_keyring(found.value if found else None)
    if keyring is None:
        return "none: only nodes of this host can connect", DEFAULT
    if found:
        source = f"{found.value}, named in {found.source}" if isinstance(found.value, Path) else found.source
        return f"key {' '.join(keyring.ids())}", source
    named = [f"${variable}" for variable in COOKIE_VARIABLES if variable in os.environ]
    return f"key {' '.join(keyring.ids())}", named[0] if named else str(cookie_path())


def _shown(value: Any) -> str:
    match value:
        case None:
            return "-"
        case Timing():
            return f"silence_ms={value.silence_ms} beat_ms={value.beat_ms} ..."
        case list() | tuple():
            return ", ".join(getattr(each, "label", str(each)) for each in value) or "-"
        case bool():
            return str(value).lower()
        case _:
            return str(value)


CONFIG = Command("print the settings of a node, and where they come from", _configure, _perform)
