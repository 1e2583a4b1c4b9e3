"""SavedLimit: the last commit of a limit (durable/limits/server.py). Reading it needs no node."""

from typing import Any, NamedTuple

from zmqcluster.durable.limits.protocol import STALLED_MS
from zmqcluster.durable.limits.settings import KIND_PREFIX, key_of_limit
from zmqcluster.durable.mail.letter import time_of
from zmqcluster.durable.state.state_format import ALARMS
from zmqcluster.stores.row_store import InboxRange, RowStore
from zmqcluster.tools.monitoring.readable_state import is_internal, readable_state

LETTERS_READ = 10


class SavedLimit(NamedTuple):
    """``is_stalled``: it has work, and its alarm or its mail is overdue.

    Requests that are still in its inbox count for ``oldest_wait_s``, and not for ``backlog``.
    """

    name: str
    holders: int
    backlog: int
    oldest_wait_s: float
    grants: int
    settings: dict[str, Any]
    declared: dict[str, Any]
    overrides: dict[str, Any]
    is_stalled: bool

    @property
    def status(self) -> str:
        if self.is_stalled:
            return "stalled"
        return "paused" if self.settings.get("running") == 0 else "active" if self.holders or self.backlog else "idle"

    def shown_settings(self) -> str:
        """Return ``running=0 (code: 50), rate=600/60``."""
        shown = [
            f"{name}={_shown(value)}" + (f" (code: {_shown(self.declared.get(name))})" * (name in self.overrides))
            for name, value in self.settings.items()
            if value is not None or name in self.overrides
        ]
        return ", ".join(shown) or ("no bound" if self.declared else "unknown")


def limit_name(kind: str) -> str | None:
    """Return None for another kind than that of a limit."""
    return kind.removeprefix(KIND_PREFIX) if kind.startswith(KIND_PREFIX) else None


async def read_limit(store: RowStore, name: str, now_ms: int) -> SavedLimit:
    """``declared`` is empty if it has never run. Raises DecodeError, OSError."""
    key = key_of_limit(name)
    [inbox] = await store.read_mail([InboxRange(key, now_ms, LETTERS_READ)])
    [saved] = await store.load([key])
    state = {} if saved.state is None else readable_state(saved.state)
    unread_ms = [time_of(each) for each in inbox.items if not is_internal(each.sender.kind)]
    due_ms = min(state.get(ALARMS, {}).values() or map(time_of, inbox.items), default=now_ms)
    declared, overrides = state.get("declared", {}), state.get("overrides", {})
    return SavedLimit(
        name,
        state.get("holders_count", 0),
        state.get("backlog_count", 0),
        (now_ms - min(now_ms, state.get("oldest_ms") or now_ms, *unread_ms)) / 1000,
        state.get("grants_count", 0),
        declared | overrides,
        declared,
        overrides,
        now_ms - due_ms > STALLED_MS,
    )


def _shown(value: Any) -> str:
    return "/".join(f"{each:.15g}" for each in value) if isinstance(value, tuple | list) else str(value).lower()
