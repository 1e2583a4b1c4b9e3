"""A release of Django that changes one of its private names is reported with its version."""

from types import SimpleNamespace

import django
import pytest
from django.core import mail
from django.test import utils

import zmqcluster as zc
from zmqcluster.integrations.django import private_names

CHANGED = f"different in Django {django.__version__}"


def test_the_outbox_of_the_locmem_backend_is_no_test(monkeypatch):
    monkeypatch.setattr(mail, "outbox", [], raising=False)
    assert not private_names.is_django_test()


def test_a_test_environment_that_keeps_its_state_elsewhere_is_reported(monkeypatch):
    monkeypatch.setattr(mail, "outbox", [], raising=False)
    monkeypatch.setattr(utils, "teardown_test_environment", lambda: utils._TestState.renamed)
    with pytest.raises(zc.ConfigError, match=f"saved_data, which is {CHANGED}"):
        private_names.is_django_test()


@pytest.mark.parametrize("entries", [[print], [(print, set())], {}], ids=["callbacks", "swapped", "dict"])
def test_another_form_of_the_commit_hooks_is_reported(entries):
    with pytest.raises(zc.ConfigError, match=f"run_on_commit, which is {CHANGED}"):
        private_names.move_hooks_first(SimpleNamespace(run_on_commit=entries), callable)


@pytest.mark.parametrize("name", ["is_in_atomic", "is_manual", "has_committed_manually"])
def test_a_missing_attribute_of_a_connection_is_reported(name):
    with pytest.raises(zc.ConfigError, match=CHANGED):
        getattr(private_names, name)(SimpleNamespace())


def test_a_result_without_the_field_of_its_value_is_reported():
    with pytest.raises(zc.ConfigError, match=f"_return_value, which is {CHANGED}"):
        private_names.set_return_value(SimpleNamespace(), 1)


def test_a_connection_that_cannot_be_checked_after_a_request_is_reported():
    with pytest.raises(zc.ConfigError, match=f"close_if_unusable_or_obsolete, which is {CHANGED}"):
        private_names.ConnectionInternals(SimpleNamespace()).close_if_old()
