"""The commands of the guide to Kubernetes, so that tests run what readers type."""

from __future__ import annotations

import re

from tests.support.node_process import ROOT


def commands_of(heading: str) -> list[tuple[str, str]]:
    """Return the commands of a section, each with the output that is shown below it."""
    page = (ROOT / "docs/operation/deploy-kubernetes.md").read_text(encoding="utf-8")
    section = page.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^\$ (.+)\n((?:[^$`].*\n)*)", section, re.MULTILINE)
