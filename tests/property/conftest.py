"""Settings of all property tests."""

from __future__ import annotations

import os

from hypothesis import HealthCheck, settings

# A busy machine makes an example slow, not wrong. CI tries the same ones each time: what is found by chance is found by
# whoever runs the tests at home.
settings.register_profile(
    "busy", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize="CI" in os.environ
)
settings.load_profile("busy")
