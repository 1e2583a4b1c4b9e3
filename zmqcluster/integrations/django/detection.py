"""Detection of Django. Each function returns None, and imports nothing, in a program that does not use it."""

import sys
from functools import cache

lazy from zmqcluster.integrations.django.integration import DjangoIntegration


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
    return DjangoIntegration()
