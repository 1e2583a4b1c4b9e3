"""The project of channels_site/, with the settings that the manual shows."""

import re
import shutil
from pathlib import Path

from tests.support.readme import ROOT

MANUAL = (ROOT / "docs/integrations/channels.md").read_text(encoding="utf-8")
ONE_HOST, SEVERAL_HOSTS = re.findall(r"```python program\n(.*?)```", MANUAL, re.DOTALL)


def write_project(folder: Path, layers: str) -> None:
    shutil.copytree(Path(__file__).with_name("channels_site"), folder, dirs_exist_ok=True)
    with (folder / "settings.py").open("a", encoding="utf-8") as settings:
        settings.write(layers)
