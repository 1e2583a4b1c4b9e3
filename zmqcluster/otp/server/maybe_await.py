"""The result of a callback that may be async."""

import inspect
from typing import Any


async def maybe_await(value: Any) -> Any:
    """The result of a callback that may be async."""
    return await value if value is not None and inspect.isawaitable(value) else value
