"""The interpreters of built releases, which the environment names. ``make test-upgrade`` builds them.

    RELEASED_PYTHON            0.10.0, the last release: its nodes form one cluster with ours
    PYTHON_0_1 to PYTHON_0_9   0.1.0 to 0.9.0: their stores open, and their nodes are refused

Run them outside of the repository's root, where they would import this release.
"""

from __future__ import annotations

import os
import sys

import pytest

NEW = sys.executable
OLD = os.environ.get("RELEASED_PYTHON", "")
PYTHON_0_1 = os.environ.get("PYTHON_0_1", "")
PYTHON_0_2 = os.environ.get("PYTHON_0_2", "")
PYTHON_0_3 = os.environ.get("PYTHON_0_3", "")
PYTHON_0_4 = os.environ.get("PYTHON_0_4", "")
PYTHON_0_5 = os.environ.get("PYTHON_0_5", "")
PYTHON_0_6 = os.environ.get("PYTHON_0_6", "")
PYTHON_0_7 = os.environ.get("PYTHON_0_7", "")
PYTHON_0_8 = os.environ.get("PYTHON_0_8", "")
PYTHON_0_9 = os.environ.get("PYTHON_0_9", "")

needs_release = pytest.mark.skipif(not OLD, reason="needs a built 0.10.0 in RELEASED_PYTHON")
needs_0_1 = pytest.mark.skipif(not PYTHON_0_1, reason="needs a built 0.1.0 in PYTHON_0_1")
needs_0_2 = pytest.mark.skipif(not PYTHON_0_2, reason="needs a built 0.2.0 in PYTHON_0_2")
needs_0_3 = pytest.mark.skipif(not PYTHON_0_3, reason="needs a built 0.3.0 in PYTHON_0_3")
needs_0_4 = pytest.mark.skipif(not PYTHON_0_4, reason="needs a built 0.4.0 in PYTHON_0_4")
needs_0_5 = pytest.mark.skipif(not PYTHON_0_5, reason="needs a built 0.5.0 in PYTHON_0_5")
needs_0_6 = pytest.mark.skipif(not PYTHON_0_6, reason="needs a built 0.6.0 in PYTHON_0_6")
needs_0_7 = pytest.mark.skipif(not PYTHON_0_7, reason="needs a built 0.7.0 in PYTHON_0_7")
needs_0_8 = pytest.mark.skipif(not PYTHON_0_8, reason="needs a built 0.8.0 in PYTHON_0_8")
needs_0_9 = pytest.mark.skipif(not PYTHON_0_9, reason="needs a built 0.9.0 in PYTHON_0_9")

CASE_0_3 = pytest.param(PYTHON_0_3, id="0.3.0", marks=needs_0_3)
CASE_0_4 = pytest.param(PYTHON_0_4, id="0.4.0", marks=needs_0_4)
CASE_0_5 = pytest.param(PYTHON_0_5, id="0.5.0", marks=needs_0_5)
CASE_0_6 = pytest.param(PYTHON_0_6, id="0.6.0", marks=needs_0_6)
CASE_0_7 = pytest.param(PYTHON_0_7, id="0.7.0", marks=needs_0_7)
CASE_0_8 = pytest.param(PYTHON_0_8, id="0.8.0", marks=needs_0_8)
CASE_0_9 = pytest.param(PYTHON_0_9, id="0.9.0", marks=needs_0_9)

SINCE_0_3 = [CASE_0_3, CASE_0_4, CASE_0_5, CASE_0_6, CASE_0_7, CASE_0_8, CASE_0_9]

from_0_3_to_0_9 = pytest.mark.parametrize("python", SINCE_0_3)
