"""What counts as a secret."""

import pytest

from zmqcluster.support.constants import MASK
from zmqcluster.support.secret_text import is_secret_name, masked_text
from zmqcluster.tools.monitoring.shown_values import masked


@pytest.mark.parametrize("name", ["password", "db_password2", "apiKey", "X-API-Key", "secretValue", "access_token"])
def test_names_of_secrets(name: str) -> None:
    assert masked({"a": [{name: 1}, (name, 2)]}) == {"a": [{name: MASK}, [name, MASK]]}


@pytest.mark.parametrize("name", ["key", "tokens", "max_tokens", "passenger", "secretary", "author", 5])
def test_other_names(name: object) -> None:
    assert not is_secret_name(name)


@pytest.mark.parametrize(
    "text", ["redis://:{}@db/0", "https://x.test/?a=1&api_key={}&b=2", "Bearer {}", "Login(password={})", "'token': {}"]
)
def test_secrets_in_texts(text: str) -> None:
    assert masked_text(text.format("hunter2hunter2")) == text.format(MASK)


def test_fields_that_were_saved_without_names_are_masked() -> None:
    assert masked({"$class": "login", "$fields": ["ada", "hunter2"]}) == {"$class": "login", "$fields": MASK}
