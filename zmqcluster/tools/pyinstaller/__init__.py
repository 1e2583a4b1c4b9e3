"""The hook for PyInstaller, which finds this folder through an entry point, and the hook by the name of its file."""

from pathlib import Path

__all__ = ["hook_folders"]


def hook_folders() -> list[str]:
    return [str(Path(__file__).parent)]
