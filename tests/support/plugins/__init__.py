"""Plugins of pytest, which tests/conftest.py loads, and the division of the tests in CI."""
