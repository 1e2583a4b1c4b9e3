"""With this folder in PYTHONPATH, uvloop seems not to be installed, so nodes run on asyncio's own loop."""

import sys

sys.modules["uvloop"] = None  # type: ignore[assignment]
