"""The settings file: TOML in UTF-8, whose keys may have capitals and dashes."""

import tomllib
from pathlib import Path
from typing import Any

from zmqcluster.errors import ConfigError

FILE_CHARS_MAX = 1 << 20
TOML_ADVICE = (
    'Put strings in straight quotes, as in name = "shop@10.0.0.5", write true and false in lowercase, '
    "and retype the line if it was copied from a web page"
)


def read_settings_file(path: Path) -> dict[str, Any]:
    """Return the contents of a file. Raises ConfigError."""
    try:
        with path.open(encoding="utf-8-sig") as file:
            return parse_toml(file.read(FILE_CHARS_MAX), str(path))
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ConfigError(f"{path}: it is not UTF-8 text: save it as UTF-8") from error


def parse_toml(text: str, source: str) -> dict[str, Any]:
    """Return the table in ``text``, with its keys in lowercase. Raises ConfigError, which names ``source``."""
    try:
        table: dict[str, Any] = _with_small_keys(tomllib.loads(text))
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{source}: {error}. {TOML_ADVICE}") from error
    return table


def _with_small_keys(value: Any) -> Any:
    match value:
        case dict():
            return {key.casefold().replace("-", "_"): _with_small_keys(each) for key, each in value.items()}
        case list():
            return [_with_small_keys(each) for each in value]
        case _:
            return value
