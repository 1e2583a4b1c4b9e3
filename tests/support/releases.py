"""The interpreters of built releases, which the environment names. ``make test-upgrade`` builds them.

    RELEASED_PYTHON   0.5.0, the last release: its nodes form one cluster with ours
    FOURTH_PYTHON     0.4.0,
    THIRD_PYTHON      0.3.0,
    SECOND_PYTHON     0.2.0, and
    FIRST_PYTHON      0.1.0: their stores open, and their nodes are refused

Run them outside of the repository's root, where they would import this release.
"""

from __future__ import annotations

import os
import sys

import pytest

NEW = sys.executable
OLD = os.environ.get("RELEASED_PYTHON", "")
FOURTH = os.environ.get("FOURTH_PYTHON", "")
THIRD = os.environ.get("THIRD_PYTHON", "")
SECOND = os.environ.get("SECOND_PYTHON", "")
FIRST = os.environ.get("FIRST_PYTHON", "")

needs_release = pytest.mark.skipif(not OLD, reason="needs a built 0.5.0 in RELEASED_PYTHON")
needs_fourth_release = pytest.mark.skipif(not FOURTH, reason="needs a built 0.4.0 in FOURTH_PYTHON")
needs_third_release = pytest.mark.skipif(not THIRD, reason="needs a built 0.3.0 in THIRD_PYTHON")
needs_second_release = pytest.mark.skipif(not SECOND, reason="needs a built 0.2.0 in SECOND_PYTHON")
needs_first_release = pytest.mark.skipif(not FIRST, reason="needs a built 0.1.0 in FIRST_PYTHON")

SECOND_CASE = pytest.param(SECOND, id="0.2.0", marks=needs_second_release)
THIRD_CASE = pytest.param(THIRD, id="0.3.0", marks=needs_third_release)
FOURTH_CASE = pytest.param(FOURTH, id="0.4.0", marks=needs_fourth_release)

second_to_fourth = pytest.mark.parametrize("python", [SECOND_CASE, THIRD_CASE, FOURTH_CASE])
third_and_fourth = pytest.mark.parametrize("python", [THIRD_CASE, FOURTH_CASE])
