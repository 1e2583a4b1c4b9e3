"""Settings: the arguments of a node that come from the environment or a file, because the program does not give them.

    zc.run(main, name=...)  >  $ZMQCLUSTER_NAME  >  name = "..." in zmqcluster.toml  >  the default of ``Node``

This lets one program run on every machine. The file is $ZMQCLUSTER_CONFIG, or else ``zmqcluster.toml`` in the working
directory if it exists. ``python -m zmqcluster config`` prints each setting with its source.
"""

import logging
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import fields, replace
from difflib import get_close_matches
from pathlib import Path
from types import UnionType
from typing import Any, cast, get_args, get_origin
lazy import tomllib

from zmqcluster.errors import ConfigError
from zmqcluster.integrations.django.private_names import is_django_test
from zmqcluster.native.annotations import signature
from zmqcluster.network.discovery.discovery import Discovery, DiscoveryOptions
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.program.load import load
from zmqcluster.runtime.lazy_nodes import current_test
from zmqcluster.runtime.lifecycle.shutdown import SHUTDOWN_S
from zmqcluster.runtime.node_options import OPTIONS, NodeOptions, SettingForm
from zmqcluster.support.frozen import frozen

log = logging.getLogger("zmqcluster.node")

PREFIX = "ZMQCLUSTER_"
ALIKE_MIN = 0.9  # difflib's similarity ratio, prefix included
FILE_VARIABLE = "ZMQCLUSTER_CONFIG"
FILE = Path("zmqcluster.toml")
COOKIE_VARIABLES = ("ZMQCLUSTER_COOKIE", "ZMQCLUSTER_COOKIE_FILE")  # read by the node itself
TIMINGS: dict[str, Callable[[], Timing]] = {"local": Timing.local, "lan": Timing.lan, "wan": Timing.wan}
TOPOLOGIES = (
    *("Static", "HostsFile", "Local", "Multicast", "DNS", "DNSSRV"),
    *("Kubernetes", "KubernetesDNS", "KubernetesDNSSRV", "EtcdDiscovery"),
)

FILE_CHARS_MAX = 1 << 20
TOML_ADVICE = (
    'Put strings in straight quotes, as in name = "shop@10.0.0.5", write true and false in lowercase, '
    "and retype the line if it was copied from a web page"
)

FLAGS = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}
SEPARATORS = re.compile(r"[,;\s]+")


@frozen
class Setting:
    """The value of an argument of ``Node``, and where it was found."""

    value: Any
    source: str


@frozen
class ProgramSettings:
    """The settings that are arguments of ``zc.run``, not of ``Node``."""

    health: str | None = None
    shutdown_s: float = SHUTDOWN_S
    pace_collector: bool = False


_overrides: dict[str, Setting] = {}


@contextmanager
def overriding_settings(settings: Mapping[str, Setting]) -> Iterator[None]:
    """Let these settings replace those of the environment and the file during the block, in the whole process."""
    _overrides.update(settings)
    try:
        yield
    finally:
        _overrides.clear()


def complete(node: NodeOptions) -> tuple[NodeOptions, ProgramSettings]:
    """Return the arguments of a node with the settings that it lacks, and the settings of its program.

    Raises:
        ConfigError: as ``find_settings``.
    """
    found = {name: setting.value for name, setting in find_settings(_environment()).items()}
    program = {field.name: found.pop(field.name) for field in fields(ProgramSettings) if field.name in found}
    return cast(NodeOptions, {**found, **node}), ProgramSettings(**program)


def _environment() -> Mapping[str, str]:
    """Return the variables that apply now. A test does not get those of the shell, nor the project's file."""
    if (test := current_test()) is not None:
        return test.settings()
    return {FILE_VARIABLE: os.devnull} if is_django_test() else os.environ


def find_settings(environment: Mapping[str, str] = os.environ) -> dict[str, Setting]:
    """Return the settings of the environment and the file, by the names of the arguments.

    Raises:
        ConfigError: the file cannot be read, has an unknown setting, or a value is malformed; the message says where.
    """
    found = _file_settings(environment)
    for name, parse in PARSERS.items():
        variable = PREFIX + name.upper()
        if text := _unquoted(environment.get(variable, "")):
            found[name] = Setting(parse(text, f"${variable}"), f"${variable}")
    if any(variable in environment for variable in COOKIE_VARIABLES):
        found.pop("cookie", None)
    _warn_of_misspelt_variables(environment)
    return found | _overrides


def _warn_of_misspelt_variables(environment: Mapping[str, str]) -> None:
    """Log variables that resemble a setting. Others may have our prefix too, such as those of a Kubernetes service."""
    known = [PREFIX + name.upper() for name in PARSERS] + [FILE_VARIABLE, *COOKIE_VARIABLES, "ZMQCLUSTER_RUN_DIR"]
    for variable in environment:
        unknown = variable.startswith(PREFIX) and variable not in known
        if unknown and (similar := get_close_matches(variable, known, 1, ALIKE_MIN)):
            log.warning("$%s is not a setting: did you mean $%s?", variable, similar[0])


def _unquoted(text: str) -> str:
    """Return the value without the quotes around it: ``docker --env-file`` does not strip them."""
    text = text.strip()
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def _file_settings(environment: Mapping[str, str]) -> dict[str, Setting]:
    path = Path(environment.get(FILE_VARIABLE) or FILE).expanduser()
    if FILE_VARIABLE not in environment and not path.is_file():
        return {}
    found = {}
    for name, value in read_settings_file(path).items():
        if value == "" and (name in PARSERS or name == "cookie_file"):
            continue  # ignored, like an empty variable
        if name == "cookie_file":  # beside the settings file, unless the path is absolute
            found["cookie"] = Setting(path.parent / Path(_text(value, f"{path}: {name}")).expanduser(), str(path))
        elif name in PARSERS:
            found[name] = Setting(PARSERS[name](value, f"{path}: {name}"), str(path))
        else:
            raise ConfigError(f"{path}: {_unknown(name)}")
    return found


def _unknown(name: str) -> str:
    if name == "cookie":
        return 'do not put the cookie in this file, which others may read: write cookie_file = "/path/of/the/cookie"'
    similar = get_close_matches(name, [*PARSERS, "cookie_file"], 1)
    return f"there is no setting {name!r}" + (f": did you mean {similar[0]}?" if similar else "")


# --- values, from the environment as text and from the file as what TOML makes of it


def _text(value: Any, source: str) -> str:
    if not isinstance(value, str):
        raise ConfigError(f"{source} is text in quotes, not {value!r}")
    return value


def _store(value: Any, source: str) -> str:
    if not isinstance(value, str):  # the value is not shown: a table may have a password
        raise ConfigError(f'{source} is text in quotes, such as "state.db" or "postgresql://app@db/shop"')
    return value


def _seconds(value: Any, source: str) -> float:
    try:
        seconds = float(value)
    except (TypeError, ValueError):
        seconds = -1.0
    if not seconds >= 0:
        raise ConfigError(f"{source} is a number of seconds, not {value!r}")
    return seconds


def _bytes(value: Any, source: str) -> int:
    if not (str(value).isascii() and str(value).isdigit()):
        raise ConfigError(f"{source} is a number of bytes, not {value!r}")
    return int(value)


def _count(value: Any, source: str) -> int:
    if not (str(value).isascii() and str(value).isdigit() and int(value) > 0):
        raise ConfigError(f"{source} is a whole number of at least 1, not {value!r}")
    return int(value)


def _timing(value: Any, source: str) -> Timing:
    """A name of TIMINGS, or a table with fields of Timing that differ from ``preset``, by default lan."""
    table = value if isinstance(value, dict) else {"preset": value}
    preset = TIMINGS.get(str(table.get("preset", "lan")).casefold())
    if preset is None:
        raise ConfigError(f"{source} is one of {', '.join(TIMINGS)}, not {table['preset']!r}")
    changes = {name: each for name, each in table.items() if name != "preset"}
    types = {field.name: field.type for field in fields(Timing)}
    if unknown := changes.keys() - types.keys():
        raise ConfigError(f"{source}: Timing has no {min(unknown)}")
    try:
        return replace(preset(), **with_types(changes, types))
    except (TypeError, ConfigError) as error:  # TypeError: a value is no number
        raise ConfigError(f"{source}: {error}") from error


def _topologies(value: Any, source: str) -> list[Discovery]:
    """Tables, each with a ``type`` and its options; or the names of types that need none."""
    if isinstance(value, str) and "=" in value:
        value = parse_toml(f"topologies = {value}", source)["topologies"]
    if isinstance(value, dict):
        tables = {label: _table(each, source) for label, each in value.items()}
        return [_topology({"label": label, **table}, f"{source}.{label}") for label, table in tables.items()]
    if isinstance(value, list) and all(isinstance(each, dict) for each in value):  # [[topologies]]
        return [_topology(dict(table), source) for table in value]
    return [_topology({"type": name}, source) for name in list_of_texts(value, source)]


def _table(value: Any, source: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ConfigError(f'{source} are tables such as [topologies.shop] with type = "DNS", not {value!r}')
    return value


def _topology(options: dict[str, Any], source: str) -> Discovery:
    name = _text(options.pop("type", ""), source)
    public = {each.casefold(): f"zmqcluster:{each}" for each in TOPOLOGIES}
    path = name if ":" in name else public.get(name.casefold())
    if path is None:
        known = ", ".join(TOPOLOGIES)
        raise ConfigError(f"{source}: the type of a topology is one of {known} or module:Class, not {name!r}")
    kind = load(path)
    try:
        own = {name: parameter.annotation for name, parameter in signature(kind).parameters.items()}
        topology: Discovery = kind(**with_types(options, {**DiscoveryOptions.__annotations__, **own}))
    except (TypeError, ConfigError) as error:  # TypeError: an argument without a default is missing
        raise ConfigError(f"{source}: {error}") from error
    return topology


# --- the settings file: TOML in UTF-8, whose keys may have capitals and dashes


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


# --- types of options: numbers, flags and lists mean the same with or without quotes
#
#     Multicast(port: int, broadcast: bool, ...)  <──  {port = "45892", broadcast = "no"}
#
# In the environment all values are strings, and in a file many people quote them too.


def flag(value: Any, source: str) -> bool:
    """Return the flag that ``value`` means. Raises ConfigError."""
    found = value if isinstance(value, bool) else FLAGS.get(str(value).strip().casefold())
    if found is None:
        raise ConfigError(f"{source} is true or false, not {value!r}")
    return found


def list_of_texts(value: Any, source: str) -> list[str]:
    """Return the texts in a list, or in a text with commas. Raises ConfigError."""
    values = SEPARATORS.split(value) if isinstance(value, str) else value
    if not isinstance(values, list) or not all(isinstance(each, str) for each in values):
        raise ConfigError(f"{source} is a list of texts, not {value!r}")
    return [each.strip() for each in values if each.strip()]


def _number(value: str, source: str) -> float:
    for kind in (int, float):
        try:
            return kind(value)
        except ValueError:
            continue
    raise ConfigError(f"{source} is a number, not {value!r}")


READERS: dict[str, Callable[[Any, str], Any]] = {
    "bool": flag,
    "int": _number,
    "float": _number,
    **dict.fromkeys(("Iterable[str]", "Sequence[str]", "list[str]"), list_of_texts),
}


def with_types(options: Mapping[str, Any], annotations: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with the types of their annotations, where they are text. Raises ConfigError."""
    found = dict(options)
    for name, value in options.items():
        reader = READERS.get(_first_type(annotations.get(name)))
        if reader is not None and isinstance(value, str):
            found[name] = reader(value, name)
    return found


def _first_type(annotation: Any) -> str:
    """Return ``int`` for an annotation such as ``int | None``, whether it is a type, its text or a ForwardRef."""
    text = getattr(annotation, "__forward_arg__", annotation)
    if isinstance(text, str):
        return text.partition(" |")[0]
    if get_origin(annotation) is UnionType:
        return _first_type(get_args(annotation)[0])
    name: str = getattr(annotation, "__name__", "")
    return f"{name}[str]" if get_args(annotation) == (str,) else name


# --- the parser of each setting


FORMS: dict[SettingForm, Callable[[Any, str], Any]] = {
    "text": _text,
    "texts": list_of_texts,
    "flag": flag,
    "bytes": _bytes,
    "count": _count,
    "store": _store,
    "timing": _timing,
    "topologies": _topologies,
}
# The parser of each setting: the options of a node that are settings, then the fields of ProgramSettings.
PARSERS = {name: FORMS[option.setting] for name, option in OPTIONS.items() if option.setting}
PARSERS |= {"health": _text, "shutdown_s": _seconds, "pace_collector": flag}
