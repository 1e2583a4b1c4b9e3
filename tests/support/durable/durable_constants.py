"""Changes the constants of durable workers, in this release or in an earlier one, whose modules have other names."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from unittest.mock import patch

IS_EARLIER_RELEASE = find_spec("zmqcluster.durable") is None
PACKAGE = "zmqcluster.otp.durable" if IS_EARLIER_RELEASE else "zmqcluster.durable"
# The path of a constant below the package, in this release and in 0.3.
EARLIER_PATHS = {
    "cleanup.expiry": "expiry.rules",
    "cleanup.row_sweep": "row_sweep",
    "cleanup.sweep_clock": "expiry.sweep_record",
    "cleanup.sweeper": "sweeper",
    "commit.staleness.MISSING_S_MAX": "staleness.MISSING_S_MAX",
    "commit.staleness.SETTLE_S": "staleness.SETTLE_S",
    "indexes.index.GRACE_S": "indexes.reader.PATIENCE_S",
    "once.replies.REPLIES_MAX": "reply_generations.REPLIES_MAX",
    "once.replies": "reply_rows",
}
# The module of a constant in this release, and from 0.4 to 0.10.
MODULES_UNTIL_0_10 = {"cleanup.expiry": "cleanup.expiry_rules", "once.replies": "once.reply_rows"}


@contextmanager
def changed_constants(values: Mapping[str, object]) -> Iterator[None]:
    """Set constants, which are named by their paths below ``zmqcluster.durable``."""
    with ExitStack() as patches:
        for path, value in values.items():
            patches.enter_context(patch(f"{PACKAGE}.{_path_here(path)}", value))
        yield


def _path_here(path: str) -> str:
    module, _, name = path.rpartition(".")
    if IS_EARLIER_RELEASE:
        return EARLIER_PATHS.get(path) or f"{EARLIER_PATHS.get(module, module)}.{name}"
    if find_spec(f"{PACKAGE}.once.replies") is None:
        module = MODULES_UNTIL_0_10.get(module, module)
    if module == "commit.staleness" and find_spec(f"{PACKAGE}.{module}") is None:  # release 0.4
        module = "commit.committer"
    return f"{module}.{name}"
