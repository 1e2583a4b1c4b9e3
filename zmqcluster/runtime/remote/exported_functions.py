"""Exported functions: other nodes may run those decorated with ``remote``, and those of allowed modules.

    @remote                          ──> "shop.orders:archive"        its module and qualified name
    @remote(name="orders.archive")   ──> "orders.archive"             a name that stays when the code moves

A message contains the name of a function, never code; the node that runs the function looks it up. If several functions
are exported under one name, the last one counts, so that a module can be reloaded.
Rule: no received name leads to a function that was not exported on purpose. Functions that an allowed module only
imports are not exported.
"""

import importlib
import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import reduce
from typing import Any, overload

from zmqcluster.errors import ConfigError
from zmqcluster.native.wire_names import wire_name
from zmqcluster.support.lazy_imports import find_lazily_imported, import_all, import_common, uses_durable

Function = Callable[..., Any] | str  # the function, or the name under which it is exported

_exported: dict[str, Callable[..., Any]] = {}
_names: dict[Callable[..., Any], str] = {}


@overload
def remote[F: Callable[..., Any]](function: F, /) -> F: ...
@overload
def remote[F: Callable[..., Any]](*, name: str) -> Callable[[F], F]: ...
def remote[F: Callable[..., Any]](function: F | None = None, /, *, name: str | None = None) -> F | Callable[[F], F]:
    """Decorate a function so that other nodes may run it on this node, with ``erpc`` or ``spawn_on``. The function
    itself is unchanged.

    Args:
        function: The function. Omit it in order to pass a name, as in ``@zc.remote(name="disk.free")``.
        name: The name under which the function is exported, which must be the same on all nodes. Defaults to
            ``module:qualname``.
    Raises:
        ConfigError: The object is not a function, or it is a lambda and ``name`` is missing.
    """
    if function is not None:
        return _export(function, _own_name(function) if name is None else name)
    if not isinstance(name, str) or not name:
        raise ConfigError(f"@remote(name=...) takes a non-empty string, not {name!r}")
    return lambda decorated: _export(decorated, name)


def _export[F: Callable[..., Any]](function: F, name: str) -> F:
    if not callable(function):
        raise ConfigError(f"@remote exports a function, not {function!r}")
    _exported[name] = function
    _names[function] = name
    return function


def function_name(function: Function) -> str:
    """Return the name of a function in messages.

    Raises:
        ConfigError: another node could not find it by a name, as a lambda or a bound method.
    """
    if isinstance(function, str):
        return function
    try:
        name = _names.get(function)
    except TypeError:  # not hashable
        name = None
    return _own_name(function) if name is None else name


def _own_name(function: Any) -> str:
    module, name = getattr(function, "__module__", None), getattr(function, "__qualname__", "<lambda>")
    if not inspect.isroutine(function) or inspect.ismethod(function) or not module or name.endswith("<lambda>"):
        raise ConfigError(
            f"{function!r} cannot be run on another node: only the name of a function is sent, "
            "so give a function of a module, or its name 'module:qualname'"
        )
    return wire_name(function)


def exported_function(name: str, allowed: Sequence[str] = ()) -> Callable[..., Any] | None:
    """Return the function that is exported as ``name``, or None.

    Args:
        allowed: modules whose public functions are all exported, including submodules; imported at the first use.
    """
    if name in WITHOUT_WORKERS and not uses_durable():
        return WITHOUT_WORKERS[name]
    if name not in _exported and name.startswith("zmqcluster."):
        import_common()  # what the program has not used of this package
        if name not in _exported:
            import_all()
    function = _exported.get(name)
    if function is not None:
        return function
    module, _, qualname = name.partition(":")
    if qualname and any(module == prefix or module.startswith(f"{prefix}.") for prefix in allowed):
        return _function_of(module, qualname)
    return find_lazily_imported(module, lambda: _exported.get(name))


def _function_of(module: str, qualname: str) -> Callable[..., Any] | None:
    """Return a public function that the module itself defines, or None."""
    try:
        found: Any = reduce(getattr, qualname.split("."), importlib.import_module(module))
    except (ImportError, AttributeError):
        return None
    is_own = inspect.isfunction(found) and (found.__module__, found.__qualname__) == (module, qualname)
    return found if is_own and not any(part.startswith("_") for part in qualname.split(".")) else None


# --- what a node without durable workers answers to the nodes that have some
#
# A node with workers asks all members, for example which indexes they maintain. A program that has not imported the
# code of durable workers hosts none, so its answers are known. Importing that code to find them out would block its
# event loop for about half a second.
#
# Rule: each answer is what the real function of that name returns on a node without workers. A test compares them.


NOT_HOSTED = 0  # the presence of a worker whose kind this node does not run


def _presence(keys: list[tuple[str, str]]) -> list[int]:
    return [NOT_HOSTED] * len(keys)


WITHOUT_WORKERS: Mapping[str, Callable[..., Any]] = {
    "zmqcluster.indexes:count": lambda *_: None,
    "zmqcluster.indexes:declared": lambda *_: None,
    "zmqcluster.indexes:read": lambda *_: None,
    "zmqcluster.indexes:rewrite": lambda *_: None,
    "zmqcluster.jobs:page": lambda *_: None,
    "zmqcluster.letters:pause_inbox": lambda *_: None,
    "zmqcluster.workers:announce_forget": lambda *_: None,
    "zmqcluster.workers:call_job": lambda *_: [],
    "zmqcluster.workers:logs_of": lambda *_: None,
    "zmqcluster.workers:presence": _presence,
    "zmqcluster.workers:runs_limit": lambda *_: False,
    "zmqcluster.workers:start_for_call": lambda *_: (None, None),
    "zmqcluster.workers:start_for_client": lambda *_: (None, None),
}
