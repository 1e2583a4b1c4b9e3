"""NodeMixin: what the fixture ``node`` does for an application, for the test cases of Django and unittest."""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING
from unittest import TestCase, TestResult

from zmqcluster.testing.environments import NodeEnvironment
from zmqcluster.testing.isolation.isolated_test import IsolatedTest

WITHIN_S = 600.0  # virtual seconds that a test may wait in one place

if TYPE_CHECKING:
    Base = TestCase
else:
    Base = object  # or the test runner would collect the mixin itself


class NodeMixin(Base):
    """A mixin for unittest and Django test cases that gives each test a new node in virtual time, with an empty store.
    Use it as in ``class Tests(NodeMixin, TestCase)``.

    From ``setUp`` until the last cleanup, ``zc.client`` and ``zc.Background`` use that node. The node runs in the
    test's thread while the test waits for it, so its workers see the transaction of Django's ``TestCase``.
    """

    def run(self, result: TestResult | None = None) -> TestResult | None:
        with self._own_node():
            return super().run(result)

    def debug(self) -> None:
        with self._own_node():
            super().debug()

    @contextmanager
    def _own_node(self) -> Iterator[None]:
        functions = [getattr(self, self.id().rpartition(".")[2]), self.setUp]
        with ExitStack() as stack:
            test = IsolatedTest(functions, lambda: (environment, WITHIN_S), lambda _: False, set())
            stack.callback(test.close)
            environment = stack.enter_context(closing(NodeEnvironment()))
            test.use_loop(environment.loop)
            self.addCleanup(test.stop_application)  # as a cleanup, so that an error fails this test and not the run
            yield
