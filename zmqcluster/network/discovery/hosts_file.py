"""``HostsFile``: a topology for node names in a file, which can be changed while the node runs.

# the shop
shop@10.0.0.5
shop@10.0.0.6       the new machine does not need a comment, only a line
"""

import logging
import re
from collections.abc import Collection
from pathlib import Path
from typing import Unpack

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.discovery import Discovery, DiscoveryOptions
from zmqcluster.support.daemon_threads import in_own_thread

FILE_CHARS_MAX = 1 << 20
WORD = re.compile(r"""[^\s,;"']+""")  # some write commas or quotes, as in other formats

log = logging.getLogger("zmqcluster.discovery")


class HostsFile(Discovery):
    """Connects to the nodes that are listed in a file, which is read again every 2 seconds.

    A line that is not a node name is skipped, and logged once. While the file is missing, existing connections remain.

    Args:
        path: The file. It is UTF-8 text with one node name on each line, and ``#`` begins a comment.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.

    Source: libcluster's ErlangHosts strategy, which reads ``.hosts.erlang`` once.
    """

    interval_s = 2.0

    def __init__(self, path: str | Path, **options: Unpack[DiscoveryOptions]) -> None:
        super().__init__(**options)
        self.path = Path(path)
        self._problems: set[str] = set()  # already logged, and not fixed yet

    async def find(self) -> Collection[str]:
        """Raises OSError if the file cannot be read, and ConfigError if it is not UTF-8."""
        text = await in_own_thread("zmqcluster-hosts", self._read)
        names: list[str] = []
        problems: set[str] = set()
        for number, line in enumerate(text.splitlines(), 1):
            for word in WORD.findall(line.partition("#")[0]):
                try:
                    names.append(NodeName.parse(word))
                except ConfigError as error:
                    problems.add(f"{self.path}:{number}: {error}")
        for problem in sorted(problems - self._problems):
            log.warning("%s", problem)
        self._problems = problems
        return names

    def _read(self) -> str:
        try:
            with self.path.open(encoding="utf-8-sig") as file:
                return file.read(FILE_CHARS_MAX)
        except UnicodeDecodeError as error:
            raise ConfigError(f"{self.path} is not UTF-8 text: save it as UTF-8") from error
