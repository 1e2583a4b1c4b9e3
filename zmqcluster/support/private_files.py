"""Files that only their owner can read, whatever the umask and the mode of their directory."""

import os
from functools import partial
from pathlib import Path


def write_private(path: Path, text: str) -> None:
    """Write ``text`` to a file, which gets the mode 0600 if it is new. Raises OSError."""
    with open(path, "w", encoding="utf-8", opener=partial(os.open, mode=0o600)) as file:
        file.write(text)
