"""Loads the program of a run, which never starts a real node: the lab alone starts nodes.

Many modules call ``zc.run`` at their end. While the module is imported, such a call does nothing.
"""

import sys
from typing import Any

import zmqcluster
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.program.load import load
from zmqcluster.tools.lab.code_place import described


def load_program(path: str) -> Any:
    """Return ``module:name``, in a process of its own.

    Raises:
        ConfigError: it cannot be imported; the message names the line.
    """
    stand_in = StandIn()
    setattr(zmqcluster, "run", stand_in)  # noqa: B010  type checkers refuse an assignment to a function
    try:
        return load(path)
    except ConfigError:
        raise
    except (Exception, SystemExit) as error:
        raise ConfigError(f"cannot import {path.partition(':')[0]}: {described(error)}") from error
    finally:
        stand_in.is_importing = False


class StandIn:
    """Takes the place of ``zc.run``."""

    def __init__(self) -> None:
        self.is_importing = True

    def __call__(self, main: Any, *arguments: Any, **options: Any) -> None:
        name = f"{getattr(main, '__module__', '?')}:{getattr(main, '__qualname__', '?')}"
        if not self.is_importing:
            raise UsageError(f"the lab starts the nodes itself. Give it what zc.run gets: lab {name}")
        caller = sys._getframe(1).f_lineno
        print(f'zc.run in line {caller} is skipped. Put it under: if __name__ == "__main__":')
