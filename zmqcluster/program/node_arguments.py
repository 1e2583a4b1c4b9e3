"""The arguments that a program gives for its node. In a test, only the test may choose a store or a cluster."""

from __future__ import annotations

import sys
from typing import cast

from zmqcluster.program.settings import complete
from zmqcluster.runtime.current_test import CurrentTest, callers_of, current_test
from zmqcluster.runtime.node_options import NodeOptions

__all__ = ["NodeArguments"]

OF_CLUSTER = frozenset({"topologies", "transport"})
OF_NODE = OF_CLUSTER | {"name", "store"}
OF_DEPLOYMENT = OF_NODE | {"listen", "cluster", "cookie"}


class NodeArguments:
    """Remembers who has given them, which may be long before a test, at an import."""

    def __init__(self, options: NodeOptions, health: str | None = None) -> None:
        self._options, self._health = options, health
        self._callers = callers_of(sys._getframe())

    @property
    def options(self) -> NodeOptions:
        """Those that apply now."""
        if self._do_apply():
            return self._options
        return cast(NodeOptions, {name: value for name, value in self._options.items() if name not in OF_DEPLOYMENT})

    @property
    def health(self) -> str | None:
        return self._health if self._do_apply() else None

    def hosting_test(self, *, is_client: bool = False) -> CurrentTest | None:
        """Return the test whose node replaces this one; None without one, or if its settings ask for another node."""
        if (test := current_test()) is None:
            return None
        chosen = {name for name, value in complete(self.options)[0].items() if value not in (None, [], ())}
        # A client without topologies would join the nodes of this host.
        return None if chosen & (OF_CLUSTER if is_client else OF_NODE) else test

    def _do_apply(self) -> bool:
        return (test := current_test()) is None or test.is_among(self._callers)
