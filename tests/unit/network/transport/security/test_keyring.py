"""Keyring: add, use and remove are idempotent, and there is always a primary."""

import pytest

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.network.transport.security.keyring import KEYS_MAX, Keyring, derive_key

OLD, NEW = "old", "new"


def test_rotation_is_add_use_remove() -> None:
    keyring = Keyring(OLD)
    keyring.add(NEW)
    assert keyring.ids() == (derive_key(OLD).id, derive_key(NEW).id)
    keyring.use(NEW)
    assert keyring.ids() == (derive_key(NEW).id, derive_key(OLD).id)
    assert keyring.primary == derive_key(NEW)
    keyring.remove(OLD)
    assert keyring.keys == (derive_key(NEW),)


def test_each_step_is_idempotent_and_returns_the_id() -> None:
    keyring = Keyring(OLD)
    changes: list[tuple[str, ...]] = []
    keyring.watch(lambda: changes.append(keyring.ids()))
    for _ in range(2):
        assert keyring.add(NEW) == derive_key(NEW).id
    for _ in range(2):
        assert keyring.use(NEW) == derive_key(NEW).id
    for _ in range(2):
        assert keyring.remove(OLD) == derive_key(OLD).id
    assert len(changes) == 3


def test_primary_cannot_be_removed() -> None:
    keyring = Keyring(OLD, NEW)
    with pytest.raises(UsageError, match="in use"):
        keyring.remove(OLD)
    assert keyring.ids() == Keyring(OLD, NEW).ids()


def test_cookie_must_be_added_before_it_is_used() -> None:
    keyring = Keyring(OLD)
    with pytest.raises(UsageError, match="add it first"):
        keyring.use(NEW)
    assert keyring.primary == derive_key(OLD)


def test_text_and_its_bytes_are_one_cookie() -> None:
    assert Keyring(OLD, OLD.encode()).ids() == (derive_key(OLD).id,)


@pytest.mark.parametrize("cookies", [(), ("",), (b"",), ("good", "")])
def test_keyring_without_a_cookie_is_a_config_error(cookies: tuple[str | bytes, ...]) -> None:
    with pytest.raises(ConfigError):
        Keyring(*cookies)


def test_number_of_cookies_is_limited() -> None:
    keyring = Keyring(*(f"cookie {number}" for number in range(KEYS_MAX)))
    with pytest.raises(ConfigError, match="at most"):
        keyring.add("one more")
    assert len(keyring.keys) == KEYS_MAX


def test_change_is_undone_if_a_watcher_raises() -> None:
    keyring = Keyring(OLD, NEW)
    seen: list[tuple[str, ...]] = []

    def refuse() -> None:
        if keyring.primary == derive_key(NEW):
            raise ConfigError("this system cannot")

    keyring.watch(lambda: seen.append(keyring.ids()))
    keyring.watch(refuse)
    with pytest.raises(ConfigError, match="cannot"):
        keyring.use(NEW)
    assert keyring.primary == derive_key(OLD)
    assert seen == [Keyring(NEW, OLD).ids(), Keyring(OLD, NEW).ids()]


def test_removed_watcher_is_not_called() -> None:
    keyring = Keyring(OLD)
    calls: list[None] = []
    unwatch = keyring.watch(lambda: calls.append(None))
    unwatch()
    keyring.add(NEW)
    assert calls == []


def test_node_with_its_own_cookie_is_dialled_with_that_only() -> None:
    keyring = Keyring(OLD, NEW)
    keyring.set_cookie("b@10.0.0.6", "of b")
    assert keyring.keys_for("b@10.0.0.6") == (derive_key("of b"),)
    assert keyring.keys_for("c@10.0.0.7") == keyring.keys
    assert "of b" not in keyring.ids()


def test_key_is_found_by_its_mark() -> None:
    keyring = Keyring(OLD, NEW)
    assert keyring.find(derive_key(NEW).mark) == derive_key(NEW)
    assert keyring.find(derive_key("another").mark) is None


def test_repr_of_keyring_and_key_shows_no_secret() -> None:
    key = derive_key(OLD)
    shown = repr(Keyring(OLD)) + repr(key)
    assert key.id in shown
    for secret in (key.curve, key.proof, key.token, key.seal):
        assert secret.hex() not in shown
        assert repr(secret) not in shown


def test_keys_of_one_cookie_differ_by_purpose() -> None:
    key = derive_key(OLD)
    assert len({key.curve, key.proof, key.token, key.seal}) == 4
    assert bytes.fromhex(key.id) not in (key.curve[:4], key.proof[:4], key.token[:4], key.seal[:4])
