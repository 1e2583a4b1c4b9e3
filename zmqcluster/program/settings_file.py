"""The settings file: TOML, as people type and save it.

Keys may have capitals and dashes. A BOM, UTF-16, any line ends, typographic quotes, spaces that were copied from a web
page and ``True`` mean the same as plain TOML. So do comments in the code page of an old editor.
"""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.support.text_encoding import encoding_of

__all__ = ["parse_toml", "read_settings_file"]

FILE_BYTES_MAX = 1 << 20
PLAIN = str.maketrans(
    {
        **dict.fromkeys("\u201c\u201d\u201e\u201f", '"'),
        **dict.fromkeys("\u2018\u2019", "'"),
        **dict.fromkeys("\u00a0\u2007\u202f\u3000", " "),
        **dict.fromkeys("\u200b\ufeff", ""),
    }
)
CAPITAL_FLAG = re.compile(r"(=\s*)(true|false)\b", re.IGNORECASE)


def read_settings_file(path: Path) -> dict[str, Any]:
    """Return the contents of a file. Raises ConfigError."""
    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX)
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from error
    encoding = encoding_of(content)
    try:
        return parse_toml(content.decode(encoding), str(path))
    except UnicodeDecodeError as error:
        marked, cut = (parse_toml(content.decode(encoding, how), str(path)) for how in ("replace", "ignore"))
        if marked == cut:  # only comments have such bytes
            return cut
        raise ConfigError(f"{path}: it is not UTF-8 text, at byte {error.start}: save it as UTF-8") from error


def parse_toml(text: str, source: str) -> dict[str, Any]:
    """Return the table in ``text``, with its keys in lowercase. Raises ConfigError, which names ``source``."""
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        typed = CAPITAL_FLAG.sub(lambda found: found[1] + found[2].lower(), text.translate(PLAIN))
        try:
            table = tomllib.loads(typed)
        except tomllib.TOMLDecodeError:
            raise ConfigError(f'{source}: {error}. Put strings in quotes: name = "shop@10.0.0.5"') from error
    small: dict[str, Any] = _with_small_keys(table)
    return small


def _with_small_keys(value: Any) -> Any:
    match value:
        case dict():
            return {key.casefold().replace("-", "_"): _with_small_keys(each) for key, each in value.items()}
        case list():
            return [_with_small_keys(each) for each in value]
        case _:
            return value
