"""The options of a node, each with its type, its default and its form as a setting.

    NodeOptions ──> the signature of ``Node``, and the keywords of ``run``, ``running`` and ``Background``
                └─> the settings in the environment and in zmqcluster.toml, and ``python -m zmqcluster config``

To add an option, add a line to ``KeywordOptions``, describe it in the docstring of ``Node``, and use it there.
The annotations are read at run time, so this module does not postpone them.
"""

from collections.abc import Callable, Coroutine, Mapping, Sequence
from inspect import Parameter, Signature
from os import PathLike
from typing import Annotated, Any, Literal, NamedTuple, TypedDict, cast

from zmqcluster.errors import ConfigError
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.interface import Transport
from zmqcluster.network.transport.security.auth_mechanisms import Encryption
from zmqcluster.network.transport.security.cookie import CookieSource
from zmqcluster.runtime.topologies import Topology, check_topologies
from zmqcluster.stores.store import Store
from zmqcluster.support.constants import MAILBOX_BYTES_MAX
from zmqcluster.support.shown_text import encodable

MAILBOX_BYTES_MIN = 2**20

SettingForm = Literal["text", "texts", "flag", "bytes", "count", "store", "timing", "topologies"]


class Option(NamedTuple):
    """The default of an option, and how it is parsed as a setting; None if it is not a setting."""

    default: Any
    setting: SettingForm | None = None


class KeywordOptions(TypedDict, total=False):
    """The keyword-only arguments of ``Node``, whose docstring describes them."""

    cookie: Annotated[CookieSource | None, Option(None)]  # a secret, which has its own variables and file
    cluster: Annotated[str, Option("zmqcluster", "text")]
    listen: Annotated[str | None, Option(None, "text")]
    encryption: Annotated[Encryption, Option("curve", "text")]
    allow: Annotated[Sequence[str], Option((), "texts")]
    spawn_allow: Annotated[Sequence[str], Option((), "texts")]
    store: Annotated[Store | str | PathLike[str] | None, Option(None, "store")]
    inspect_values: Annotated[bool, Option(False, "flag")]
    hidden: Annotated[bool, Option(False, "flag")]
    connect_all: Annotated[bool, Option(True, "flag")]
    direct_ipc: Annotated[bool, Option(False, "flag")]
    shared_memory: Annotated[bool, Option(True, "flag")]
    busy_poll: Annotated[bool, Option(True, "flag")]
    mailbox_bytes_max: Annotated[int, Option(MAILBOX_BYTES_MAX, "bytes")]
    threads_max: Annotated[int | None, Option(None, "count")]
    timing: Annotated[Timing | None, Option(None, "timing")]
    topologies: Annotated[Sequence[Topology], Option((), "topologies")]
    services: Annotated[Sequence[Callable[[], Coroutine[Any, Any, object]]], Option(())]
    transport: Annotated[Transport | None, Option(None)]
    incarnation: Annotated[int | None, Option(None)]
    seed: Annotated[int | None, Option(None)]
    copy_messages: Annotated[bool, Option(False)]


class NodeOptions(KeywordOptions, total=False):
    """All arguments of ``Node``. The name is separate because it may also be passed by position."""

    name: Annotated[str | None, Option(None, "text")]


_ANNOTATIONS: dict[str, Any] = {"name": None} | NodeOptions.__annotations__  # with the name first
OPTIONS: dict[str, Option] = {name: annotation.__metadata__[0] for name, annotation in _ANNOTATIONS.items()}

# Options for which a wrong type would go unnoticed. A string is a sequence too: ``spawn_allow="shop.jobs"`` would allow
# nothing.
CHECKED_TYPES: dict[str, tuple[type | tuple[type, ...], str]] = {
    "cluster": (str, "a name"),
    "inspect_values": (bool, "True or False"),
    "services": ((list, tuple), "a list of async functions"),
    "spawn_allow": ((list, tuple), "a list of modules, such as ['shop.jobs']"),
    "timing": ((Timing, type(None)), "a Timing, such as Timing.lan()"),
    "topologies": ((list, tuple), "a list, such as [Local()]"),
}


def init_signature() -> Signature:
    """Return the signature of ``Node.__init__`` with a parameter for each option."""
    parameters = [Parameter("self", Parameter.POSITIONAL_OR_KEYWORD)]
    for name, option in OPTIONS.items():
        kind = Parameter.POSITIONAL_OR_KEYWORD if name == "name" else Parameter.KEYWORD_ONLY
        parameters.append(Parameter(name, kind, default=option.default, annotation=_ANNOTATIONS[name].__origin__))
    return Signature(parameters, return_annotation=None)


def checked_options(name: str | None, given: Mapping[str, Any]) -> NodeOptions:
    """Return all options, with defaults for those that are not given.

    Raises:
        TypeError: there is no such option.
        ConfigError: a value has the wrong type or is out of range, or the option needs a name.
    """
    if unknown := [each for each in given if each not in OPTIONS]:
        raise TypeError(f"Node() got an unexpected keyword argument {unknown[0]!r}; it takes {', '.join(OPTIONS)}")
    options: dict[str, Any] = {each: option.default for each, option in OPTIONS.items()}
    options.update(given, name=name)
    for each, (types, expected) in CHECKED_TYPES.items():
        if not isinstance(options[each], types):
            raise ConfigError(f"{each}={options[each]!r}: it is {expected}")
    if encodable(options["cluster"]) != options["cluster"]:
        raise ConfigError(f"cluster={options['cluster']!r}: it is a name in UTF-8")
    check_topologies(options["topologies"])
    if type(limit := options["mailbox_bytes_max"]) is not int or limit < MAILBOX_BYTES_MIN:
        raise ConfigError(f"mailbox_bytes_max is an int of at least {MAILBOX_BYTES_MIN} (1 MiB), not {limit!r}")
    if (count := options["threads_max"]) is not None and (type(count) is not int or count < 1):
        raise ConfigError(f"threads_max is an int of at least 1, not {count!r}")
    if name is None and (options["topologies"] or options["transport"] or options["listen"]):
        raise ConfigError(
            'a node without a name cannot connect to others: give it a name, or no topologies. Pass '
            'name="web@127.0.0.1", or set ZMQCLUSTER_NAME=web@127.0.0.1 (which a bare zc.Node() does not read)'
        )
    return cast(NodeOptions, options)
