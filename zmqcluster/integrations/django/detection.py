"""Detection of Django. Each function returns None, and imports nothing, in a program that does not use it."""

from __future__ import annotations

import sys
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from zmqcluster.integrations.django.integration import DjangoIntegration

__all__ = ["imported_django", "ready_django"]


def imported_django(module: str = "django") -> DjangoIntegration | None:
    """Return the integration if the program has imported this module of Django. It may call ``django.setup`` later."""
    return None if sys.modules.get(module) is None else _integration()


def ready_django() -> DjangoIntegration | None:
    """Return the integration if ``django.setup`` has finished."""
    if "django.apps" not in sys.modules:
        return None
    apps = getattr(sys.modules.get("django.apps"), "apps", None)  # another thread may still be importing it
    return _integration() if apps is not None and apps.ready else None


@cache
def _integration() -> DjangoIntegration:
    from zmqcluster.integrations.django.integration import DjangoIntegration

    return DjangoIntegration()
