"""``after_commit`` under ``once``, in a worker that rolls back a refused call before each of these calls."""

import pytest

import zmqcluster as zc
from tests.life_events.owned.replies import Replies
from tests.life_events.row import Release


class CommitCallbacks(Replies):
    def __init__(self, life) -> None:
        super().__init__(life)
        self.returned: list[object] = []  # a token for each handler
        self.called: list[object] = []

    def define(self, release: Release) -> type[zc.GenServer]:
        life, row = self.life, self

        class Worker(life.Owner, durable=self.kind):

            if release is not Release.LACKING:
                items: list[str] = []

            if release is Release.CURRENT:

                @zc.call
                async def add(self, item: str) -> str:
                    zc.after_commit(row.called.append, token := object())
                    self.items.append(item)
                    if item == "second":
                        await life.work()
                    row.returned.append(token)
                    return item

            if release is Release.CHANGED:

                @zc.call
                def add(self, item: str, note: str) -> None: ...

            @zc.call(read_only=True)
            def read(self) -> list[str]:
                return self.items

            @zc.call(raises=ValueError)
            def refuse(self) -> None:
                getattr(self, "items", []).append("refused")
                zc.after_commit(row.called.append, "refused")
                raise ValueError("refused")

        return Worker

    async def add(self, item: str) -> str:
        with pytest.raises(ValueError, match="refused"):
            await self.life.worker.refuse.once(item).within(60)()
        return await super().add(item)

    def check_afterwards(self) -> None:
        assert self.called
        assert self.called == [token for token in self.returned if token in self.called]
