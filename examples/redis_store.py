"""A store of your own: the state of durable servers in Redis or Valkey. Needs ``pip install redis``.

    zc.run(main, store=RedisStore("redis://redis.internal"))

Acknowledged changes are as safe as Redis keeps them: docs/reference/custom-stores.md says what it can lose.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any
from uuid import uuid4

import redis.asyncio
from redis import exceptions

from zmqcluster.stores.store import Change, Key, Saved

PAGE_ROWS = 500  # rows per request of a listing
# Redis runs a script atomically, so nobody writes between the check and the change.
SAVE = r"""
local accepted = {}
for i = 1, #KEYS, 2 do
    local name, writer, loaded, version, state, wake_ms = unpack(ARGV, 3 * i - 2, 3 * i + 3)
    local revision, last_writer = string.match(redis.call('HGET', KEYS[i], name) or '0\n', '(%d+)\n([^\n]*)')
    if revision == '0' then revision = loaded end
    local is_writer = string.sub(last_writer, 1, -16) == string.sub(writer, 1, -16) and last_writer <= writer
    -- A request to forget a server may arrive late, after another request deleted it and it was recreated.
    local step = state == '' and 1000000 or 1
    local accepts = is_writer or revision == loaded or state == '' and revision - loaded < step
    if accepts then
        redis.call('HSET', KEYS[i], name, table.concat({revision + step, writer, version, state}, '\n'))
        redis.call('ZREM', KEYS[i + 1], name)
        if wake_ms ~= '' then redis.call('ZADD', KEYS[i + 1], wake_ms, name) end
    end
    table.insert(accepted, accepts and 1 or 0)
end
return accepted
"""


class RedisStore:
    """A hash for each kind of server: by name, the revision, writer, version and state. Alarms are in a sorted set."""

    forget_step = 1_000_000  # as in SAVE

    def __init__(self, url: str) -> None:
        self._redis: Any = redis.asyncio.from_url(url)  # its types do not distinguish bytes from str
        self._save: Any = self._redis.register_script(SAVE)
        self._saves_count = 0

    async def identity(self) -> str:
        with passing_errors():
            await self._redis.set("zmqcluster:id", uuid4().hex, nx=True)
            found: bytes = await self._redis.get("zmqcluster:id")
        return found.decode()

    async def load(self, keys: list[Key]) -> list[Saved]:
        return [Saved(int(row[0]), int(row[2]), row[3] or None) for row in await self._rows(keys)]

    async def save(self, changes: list[Change]) -> list[bool]:
        self._saves_count += 1
        number = f"{self._saves_count:015}"  # an abandoned request may arrive after later ones
        keys, values = [], []
        for (kind, name), writer, loaded, version, state, wake_ms in changes:
            keys += [f"zmqcluster:states:{kind}", f"zmqcluster:alarms:{kind}"]
            values += [name, writer + number, loaded, version, state or b"", "" if wake_ms is None else wake_ms]
        with passing_errors():
            return [accepts == 1 for accepts in await self._save(keys, values)]

    async def check(self, changes: list[Change]) -> list[bool]:
        rows = await self._rows([change.key for change in changes])
        wanted = [(change.writer.encode(), change.loaded) for change in changes]
        return [
            row[1][:-15] == writer or int(row[0]) in (0, loaded)
            for row, (writer, loaded) in zip(rows, wanted, strict=True)
        ]

    async def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        with passing_errors():
            names = await self._redis.zrangebyscore(f"zmqcluster:alarms:{kind}", 0, until_ms)
        for name in names:
            yield name.decode()

    async def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        with passing_errors():
            names = sorted(name.decode() for name in await self._redis.hkeys(f"zmqcluster:states:{kind}"))
        keys = [Key(kind, name) for name in names if name > after]
        for first in range(0, len(keys), PAGE_ROWS):
            page = keys[first : first + PAGE_ROWS]
            for key, saved in zip(page, await self.load(page), strict=True):
                if saved.state is not None:  # else it was forgotten
                    yield key.name, saved

    async def close(self) -> None:
        await self._redis.aclose()

    async def _rows(self, keys: list[Key]) -> list[list[bytes]]:
        with passing_errors():
            async with self._redis.pipeline(transaction=False) as requests:
                for kind, name in keys:
                    requests.hget(f"zmqcluster:states:{kind}", name)
                return [(row or b"0\n\n0\n").split(b"\n", 3) for row in await requests.execute()]


@contextmanager
def passing_errors() -> Iterator[None]:
    """Raise OSError if a retry may succeed: the request is then retried, and the callers wait."""
    try:
        yield
    except (exceptions.ConnectionError, exceptions.TimeoutError, exceptions.ReadOnlyError) as error:
        raise OSError(f"Redis: {error}") from error
