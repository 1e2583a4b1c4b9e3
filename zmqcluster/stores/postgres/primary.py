"""Search for the primary among the hosts of a URL. No attempt waits for another, as in Happy Eyeballs (RFC 8305).

    first host   ──attempt── silent ────────────────attempt── silent ──────────────
    second host       STAGGER_S ──attempt── standby    ROUND_S ──attempt── promoted: found

While any attempt is unanswered, all hosts are retried. A promotion is therefore noticed within a second, even behind a
pooler or a DNS name that has changed, and a slow server still gets the full timeout for its first attempt.
"""

import asyncio
from contextlib import suppress
from typing import Any

from zmqcluster.stores.postgres.connection import Connection, Statement
from zmqcluster.stores.postgres.url import PostgresUrl, ServerAddress
from zmqcluster.support.host_lookup import look_up

STAGGER_S, ROUND_S = 0.25, 0.75
HAS_STANDBYS = Statement("SELECT current_setting('synchronous_standby_names') <> ''")
# An abandoned commit keeps its server process until the standby is back. More of them would fill the server.
IS_STALLED = Statement("""
SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < now() - interval '5 s')
""")
STALLED = "commits wait for a synchronous standby that does not answer, see pg_stat_replication"


class PrimarySearch:
    """One search; call ``connect`` once."""

    def __init__(self, url: PostgresUrl) -> None:
        self._url = url
        self._attempts: set[asyncio.Task[Connection | None]] = set()
        self._lookups: dict[ServerAddress, asyncio.Task[list[str]]] = {}
        self._problems: dict[ServerAddress, str] = {}

    async def connect(self) -> Connection:
        """Return a connection to the primary. Raises OSError, which says what is wrong with each host."""
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._url.connect_s):
                    if found := await self._search():
                        return found
        finally:
            for task in (*self._attempts, *self._lookups.values()):
                task.cancel()
                task.add_done_callback(_discard)
        silent = f"no answer within {self._url.connect_s} s"
        problems = [(host, self._problems.get(host, silent)) for host in self._url.hosts]
        raise OSError("; ".join(f"{host}: {problem}" if len(problems) > 1 else problem for host, problem in problems))

    async def _search(self) -> Connection | None:
        round_number = 0
        while True:
            for host in self._url.hosts:
                self._attempts.add(asyncio.create_task(self._attempt(host, round_number)))
                if found := await self._first_success(STAGGER_S):
                    return found
            if (found := await self._first_success(ROUND_S)) or not self._attempts:
                return found
            round_number += 1

    async def _first_success(self, within_s: float) -> Connection | None:
        """Return None after ``within_s``, or as soon as all attempts have failed."""
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while self._attempts:
                    done, _ = await asyncio.wait(self._attempts, return_when=asyncio.FIRST_COMPLETED)
                    attempt = done.pop()
                    self._attempts.remove(attempt)
                    if found := attempt.result():
                        return found
        return None

    async def _attempt(self, host: ServerAddress, round_number: int) -> Connection | None:
        try:
            addresses = await self._addresses(host)
        except OSError as error:
            self._problems[host] = f"failed to resolve host {host.name!r}: {error}"
            return None
        first = round_number % len(addresses)  # another one each time, because one may be silent
        problems = []
        for address in addresses[first:] + addresses[:first]:
            try:
                return await self._open(host._replace(address=address))
            except OSError as error:
                problems.append(str(error))
                self._problems[host] = "; ".join(problems)
        return None

    async def _addresses(self, host: ServerAddress) -> list[str]:
        """Resolve the name in a thread; libpq would block the event loop."""
        if host.address or not host.name or host.name.startswith(("/", "@")):
            return [host.address]
        if host not in self._lookups or self._lookups[host].done():  # a silent name server takes one thread
            self._lookups[host] = asyncio.create_task(look_up(host.name))
        return await self._lookups[host]

    async def _open(self, host: ServerAddress) -> Connection:
        own = dict(zip(("host", "hostaddr", "port"), host, strict=True))
        parameters = {name: value for name, value in self._url.parameters.items() if name not in own}
        parameters |= {name: value for name, value in own.items() if value}
        connection = Connection(parameters, needs_primary=self._url.needs_primary)
        try:
            await connection.open()
            for question in (HAS_STANDBYS, IS_STALLED):
                if await connection.transact(question) == [[(False,)]]:
                    return connection
            raise OSError(STALLED)
        except BaseException:
            connection.close()
            raise


def _discard(task: asyncio.Task[Any]) -> None:
    """Close the connection of an attempt that has succeeded too late."""
    if not task.cancelled() and task.exception() is None and isinstance(task.result(), Connection):
        task.result().close()
