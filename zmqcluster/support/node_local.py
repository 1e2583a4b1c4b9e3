"""Typed keys for ``Scheduler.node_local``, the dict in which features keep what they have once on each node.

A key is declared once, with the type of its value, and the type checker follows it:

    PHASE = NodeKey[Phase]("runtime.phase")             node_local[PHASE]
    GROUPS = ScopedKeys[Memberships]("groups:")         node_local[GROUPS["chat"]]      GROUPS.items(node_local)
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Generic, Protocol, TypeVar, overload

T = TypeVar("T")
D = TypeVar("D")


class NodeKey(str, Generic[T]):
    """The key of a value of type ``T``."""

    __slots__ = ()


class NodeLocal(Protocol):
    """The dict as type checkers see it: it takes no other keys than a ``NodeKey``."""

    def __getitem__(self, key: NodeKey[T], /) -> T: ...
    def __setitem__(self, key: NodeKey[T], value: T, /) -> None: ...
    def __contains__(self, key: NodeKey[Any], /) -> bool: ...
    def __iter__(self) -> Iterator[NodeKey[Any]]: ...
    def setdefault(self, key: NodeKey[T], default: T, /) -> T: ...
    @overload
    def get(self, key: NodeKey[T], /) -> T | None: ...
    @overload
    def get(self, key: NodeKey[T], default: T, /) -> T: ...
    @overload
    def get(self, key: NodeKey[T], default: D, /) -> T | D: ...
    @overload
    def pop(self, key: NodeKey[T], /) -> T: ...
    @overload
    def pop(self, key: NodeKey[T], default: T, /) -> T: ...
    @overload
    def pop(self, key: NodeKey[T], default: D, /) -> T | D: ...


class ScopedKeys(Generic[T]):
    """The keys of values of type ``T``, of which a node has one for each scope."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix

    def __getitem__(self, scope: str) -> NodeKey[T]:
        return _key(self.prefix + scope)

    def items(self, node_local: NodeLocal) -> list[tuple[str, T]]:
        """Return the scopes that the node has, with their values, sorted by scope. Safe in another thread."""
        keys = sorted(key for key in list(node_local) if key.startswith(self.prefix))
        return [(key.removeprefix(self.prefix), value) for key in keys if (value := node_local.get(key)) is not None]


@lru_cache(maxsize=1024)
def _key(name: str) -> NodeKey[Any]:
    """Return the same object for equal names, because a dict finds an identical key faster."""
    return NodeKey(name)
