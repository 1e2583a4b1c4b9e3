"""The private names of Django that we rely on. Each function raises ConfigError if a release has changed its name.

This module does not import Django.
"""

import inspect
import os
import sys
import threading
from collections.abc import Callable
from typing import Any

from zmqcluster.support.private_names import changed_in, private_attribute

DJANGO = "Django"


def is_django_test() -> bool:
    """Return whether ``setup_test_environment`` is in force, as with ``manage.py test`` and pytest-django.

    Its public sign, ``mail.outbox``, is no proof: the ``locmem`` backend also creates that outside of tests.
    """
    if is_live_server() and sys.modules["multiprocessing"].get_start_method() != "fork":  # it has inherited nothing
        return True
    test_utils = sys.modules.get("django.test.utils")
    teardown = getattr(test_utils, "teardown_test_environment", None)
    if teardown is None:  # not imported, or another thread is importing it
        return False
    if hasattr(private_attribute(DJANGO, test_utils, "_TestState"), "saved_data"):
        return True
    # The attribute is also absent outside of tests, so only the code that reads it can show that it was renamed.
    has_outbox = hasattr(sys.modules.get("django.core.mail"), "outbox")
    if has_outbox and "saved_data" not in inspect.unwrap(teardown).__code__.co_names:
        raise changed_in(DJANGO, "_TestState.saved_data")
    return False


def pid_of_tests() -> int:
    """Return the id of the OS process that runs the tests, if ``is_django_test``."""
    if is_live_server():
        return int(sys.modules["multiprocessing"].parent_process().pid)  # ``os.getppid`` may name a fork server
    return os.getpid()


def is_live_server() -> bool:
    """Return whether this process is the web server of a ``ChannelsLiveServerTestCase``."""
    server_class = getattr(sys.modules.get("daphne.testing"), "DaphneProcess", None)
    return server_class is not None and isinstance(sys.modules["multiprocessing"].current_process(), server_class)


def thread_waiting_for(loop: object) -> threading.Thread | None:
    """Return the caller of the ``async_to_sync`` that has made this event loop, if any. It ends with that call."""
    async_to_sync = getattr(sys.modules.get("asgiref.sync"), "AsyncToSync", None)
    executors = {} if async_to_sync is None else private_attribute("asgiref", async_to_sync, "loop_thread_executors")
    return private_attribute("asgiref", executors[loop], "_work_thread") if loop in executors else None


def is_in_atomic(connection: object) -> bool:
    return bool(private_attribute(DJANGO, connection, "in_atomic_block"))


def is_manual(connection: Any) -> bool:
    """Return whether the program has turned autocommit off, also around an ``atomic()``. It does not connect."""
    if is_in_atomic(connection):
        return not private_attribute(DJANGO, connection, "commit_on_exit")
    return connection.connection is not None and not connection.get_autocommit()


def has_committed_manually(connection: object) -> bool:
    """Return whether the program has called ``commit()`` since it turned autocommit off."""
    return bool(private_attribute(DJANGO, connection, "run_commit_hooks_on_set_autocommit_on"))


def move_hooks_first(connection: object, is_first: Callable[[object], bool]) -> None:
    """Move the chosen callbacks of ``on_commit`` before the others. Both groups keep their order."""

    def is_later(entry: object) -> bool:
        match entry:
            case (_, callback, *_) if callable(callback):
                return not is_first(callback)
            case _:
                raise changed_in(DJANGO, "the entries of run_on_commit")

    entries = private_attribute(DJANGO, connection, "run_on_commit")
    if not isinstance(entries, list):
        raise changed_in(DJANGO, "the list run_on_commit")
    entries.sort(key=is_later)


class ConnectionInternals:
    """The undocumented parts of a connection, with which Django looks after it between requests."""

    def __init__(self, connection: object) -> None:
        self._connection = connection

    @property
    def has_autocommit(self) -> bool:
        """Unlike ``get_autocommit``, it never connects."""
        return bool(self._get("autocommit"))

    @property
    def has_errors(self) -> bool:
        return bool(self._get("errors_occurred"))

    @property
    def is_shared(self) -> bool:
        """Whether other threads than its creator may use it."""
        return bool(self._get("allow_thread_sharing"))

    @property
    def execute_wrappers(self) -> list[Callable[..., Any]]:
        wrappers: list[Callable[..., Any]] = self._get("execute_wrappers")
        return wrappers

    def share(self) -> None:
        self._get("inc_thread_sharing")()

    def ping(self) -> bool:
        return bool(self._get("is_usable")())

    def clear_queries(self) -> None:
        self._get("queries_log").clear()

    def close_if_old(self) -> None:
        self._get("close_if_unusable_or_obsolete")()

    def _get(self, name: str) -> Any:
        return private_attribute(DJANGO, self._connection, name)


def set_return_value(result: object, value: object) -> None:
    """Give a frozen ``TaskResult`` its return value, as Django's own backends do."""
    private_attribute(DJANGO, result, "_return_value")
    object.__setattr__(result, "_return_value", value)
