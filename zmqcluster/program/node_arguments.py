"""The arguments that a program gives for its node. In a test, only the test may choose a store or a cluster."""

import re
import sys
from pathlib import PurePath
from types import CodeType
from typing import cast

from zmqcluster.errors import UsageError
from zmqcluster.integrations.django.private_names import is_django_test
from zmqcluster.program.settings import complete
from zmqcluster.runtime.lazy_nodes import CurrentTest, callers_of, current_test
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.support.pytest_run import PYTEST_RUNS, inherited_run
lazy from zmqcluster.program.real_store import check_store_of_node

OF_CLUSTER = frozenset({"topologies", "transport"})
OF_NODE = OF_CLUSTER | {"name", "store"}
OF_DEPLOYMENT = OF_NODE | {"listen", "cluster", "cookie"}
TEST_FILE = re.compile(r"(tests?|test_.*|.*_tests?|conftest)\.py")
NO_TEST_NODE = (
    "this client would join the real cluster from a test of Django. Give the test a node of its own: write "
    "class Tests(zmqcluster.testing.NodeMixin, TestCase), and use the client in setUp or in the test. With pytest, "
    "take the fixture `node`"
)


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
        # A client without topologies would join the nodes of this host.
        return None if self._chosen() & (OF_CLUSTER if is_client else OF_NODE) else test

    def lacks_test_cluster(self) -> bool:
        """Return whether this is a test of Django that has chosen no cluster for this node."""
        return is_django_test() and not self._chosen() & OF_CLUSTER

    def check_client(self) -> None:
        """Raise UsageError if this client, which no test hosts, would join the real cluster from a test."""
        if self.lacks_test_cluster():
            raise UsageError(NO_TEST_NODE)

    def check_store(self) -> None:
        """Raise UsageError if a test of pytest, or its subprocess, would use a store that the test has not chosen."""
        if not (PYTEST_RUNS or inherited_run()) or current_test() is not None or is_django_test():
            return
        if "store" in self._options and any(map(_is_in_tests, self._callers)):
            return
        code_file = self._callers[0].co_filename if "store" in self._options and self._callers else None
        check_store_of_node(complete(self._options)[0].get("store"), code_file)

    def _chosen(self) -> set[str]:
        return {name for name, value in complete(self.options)[0].items() if value not in (None, [], ())}

    def _do_apply(self) -> bool:
        if (test := current_test()) is not None:
            return test.is_among(self._callers)
        return not is_django_test() or any(map(_is_function_of_tests, self._callers))


def _is_function_of_tests(code: CodeType) -> bool:
    """Django's runner does not tell which test is running, so the name of the file or its folder decides."""
    file = PurePath(code.co_filename)
    is_test_file = TEST_FILE.fullmatch(file.name) is not None or file.parent.name == "tests"
    return is_test_file and code.co_name != "<module>"


def _is_in_tests(code: CodeType) -> bool:
    """Whether the code is in a test's file, or in any helper below a folder of tests."""
    file = PurePath(code.co_filename)
    return TEST_FILE.fullmatch(file.name) is not None or "tests" in file.parts
