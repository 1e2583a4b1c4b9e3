"""The language and the time zone that are active in Django, which keeps them in context variables."""

from __future__ import annotations

from collections.abc import Awaitable
from datetime import tzinfo
from typing import TypeVar

from django.utils import timezone, translation

__all__ = ["keeping_locale"]

T = TypeVar("T")


async def keeping_locale(step: Awaitable[T]) -> T:
    """Await one try of a step, and undo what it has activated."""
    before = _active_locale()
    try:
        return await step
    finally:
        _activate_locale(*before)


def _active_locale() -> tuple[str | None, tzinfo]:
    return translation.get_language(), timezone.get_current_timezone()


def _activate_locale(language: str | None, zone: tzinfo) -> None:
    if timezone.get_current_timezone() is not zone:
        timezone.activate(zone)
    if language is None:
        translation.deactivate_all()
    elif translation.get_language() != language:
        translation.deactivate()  # usually enough, and the default language stays the one of the settings
        if translation.get_language() != language:
            translation.activate(language)
