"""The hook for PyInstaller, which finds this folder through an entry point.

    hook-zmqcluster.py   names the modules and files that PyInstaller cannot find by itself
"""

from pathlib import Path

__all__ = ["hook_folders"]


def hook_folders() -> list[str]:
    return [str(Path(__file__).parent)]
