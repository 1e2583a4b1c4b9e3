"""``store=`` as other libraries spell it is understood or refused, and its password is never shown."""

import traceback
from pathlib import Path
from urllib.parse import quote

import pytest
from psycopg.conninfo import conninfo_to_dict

from zmqcluster.__main__ import main
from zmqcluster.errors import ConfigError
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.store_address import postgres_conninfo, without_password

PASSWORDS = [
    "hunter2",
    "hun@ter2",
    "hun%ter2",
    "hunter2%",
    "hun%ffter2",
    "hun/ter2",
    "hun:ter2#",
    "hun?a=ter2",
    "hün ter2",
]
UNDERSTOOD = [
    "postgres://app:hunter2@db/shop",
    " PostgreSQL+psycopg://app:hunter2@db/shop\n",
    "postgresql+asyncpg://app:hunter2@db/shop",
    "postgresql://db/shop?user=app&password=hunter2",
    "host=db dbname=shop user=app password=hunter2",
    "password = 'hunter2' host = db dbname=shop user=app",
]
REFUSED = [
    "mysql://app:hunter2@db/shop",
    "redis://:hunter2@db",
    "pgsql://app:hunter2@db/shop",
    "host=db;password=hunter2",
    "jdbc:postgresql://db/shop?user=app&password=hunter2",
    "jdbc:sqlserver://db;password=hunter2",
    "Host=db;Database=shop;Password=hunter2",
    "Server=db; Password=hunter2",
    "app:hunter2@db/shop",
    "postgresql:/app:hunter2@db/shop",
    "postgresql//app:hunter2@db/shop",
    "postgresql/app:hunter2@db/shop",
    "//app:hunter2@db/shop",
    "postgresql:///app:hunter2@db/shop",
    "postgresql://app@db/shop&password=hunter2",
    "mysql:///app:hunter2@db/shop",
    "redis://hunter2@db",
    "libsql://db?key=hunter2",
    "postgresql://app:hun/ter2@db",
    "postgresql://app:hunter2@db/shop?schema=public",
    "postgresql://db/shop?password=hun%ter2",
    "postgresql://db/shop?password=hun&ter2",
    "host=db password=hun ter2",
    "host=db password='hunter2",
    "host=db pasword=hunter2",
    ":memory:",
    "sqlite:///:memory:",
    "sqlite://",
    "sqlite://state.db",
    "sqlite:///state.db?mode=ro",
    "file:state.db?mode=memory",
    "${DATABASE_URL}",
]


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def has_password(text: str) -> bool:
    return "hun" in text or "ter2" in text


@pytest.mark.parametrize("text", UNDERSTOOD)
def test_an_address_of_postgresql_is_understood(text: str) -> None:
    found = conninfo_to_dict(postgres_conninfo(text) or "")
    assert found == {"host": "db", "dbname": "shop", "user": "app", "password": "hunter2"}
    shown = repr(open_store(text))
    assert shown.startswith("PostgresStore(") and "db" in shown and not has_password(shown)


@pytest.mark.parametrize("password", PASSWORDS)
def test_an_encoded_password_may_have_any_character(password: str) -> None:
    url = f"postgresql://app:{quote(password, safe='')}@db:5432/shop?application_name=a@b"
    assert PostgresUrl(postgres_conninfo(url) or "").parameters["password"] == password
    assert without_password(url) == "postgresql://app@db:5432/shop"


@pytest.mark.parametrize(
    "url",
    ["postgresql://app@/shop?host=/run/pg", "postgresql://a:1,[::1]:2/shop", "sqlite:///a.db", "a.db", "copies"],
)
def test_a_store_without_a_password_is_shown_as_it_is(url: str) -> None:
    assert without_password(url) == url


@pytest.mark.parametrize("text", ["postgresql://me%40corp@db/shop%402", "host=db user=me@corp dbname=shop@2"])
def test_names_may_contain_an_at_sign(text: str) -> None:
    assert without_password(text) == "postgresql://me@corp@db/shop@2"


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("postgresql://app:hun%ter2@db/shop", "invalid percent-encoded token"),
        ("postgresql://app:hun%ffter2@db/shop", "it is not UTF-8"),
        ("postgresql://app:hun@ter2@db/shop", "its host contains an @"),
        ("postgresql://app:1/hunter2@db/shop", "it has an @ after a /"),
        ("postgresql:///app:hunter2@db", "it has an @ after a /"),
        ("postgresql://app:hunter2/shop", "its port is not a number"),
        ("postgresql://app:hunter2@db/shop?schema=public", "invalid URI query parameter"),
        ("postgresql://db?password=hun@ter2", "its user contains another setting"),
        ("host= password=hunter2", "its host contains another setting"),
        ("dbname=postgresql://app:hunter2@db", "its dbname contains another setting"),
        ("host=db password=hun ter2", "missing equals sign"),
        ("host=db password='hunter2", "unterminated quoted string"),
        ("host=a,b,c port=1,2 password=hunter2", "its lists of hosts and ports differ in length"),
    ],
)
def test_error_names_the_cause_and_the_cure(text: str, cause: str) -> None:
    with pytest.raises(ConfigError, match=f"is invalid: {cause}\\. .*percent-encode") as refusal:
        open_store(text)
    assert not has_password("".join(traceback.format_exception(refusal.value)))
    assert refusal.value.__context__ is None


@pytest.mark.parametrize("text", REFUSED)
def test_another_address_is_refused_and_becomes_no_file(text: str) -> None:
    with pytest.raises(ConfigError) as refusal:
        open_store(text)
    assert not has_password("".join(traceback.format_exception(refusal.value)))
    assert refusal.value.__context__ is None


@pytest.mark.parametrize(
    "text", [*UNDERSTOOD, *REFUSED, *(f"postgres://app:{each}@db/shop" for each in PASSWORDS)]
)
def test_config_shows_no_password(
    text: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("ZMQCLUSTER_STORE", text)
    assert main(["config"]) == 0
    (row,) = (line for line in capsys.readouterr().out.splitlines() if line.startswith("store"))
    assert not has_password(row)


def test_settings_of_a_database_in_a_table_are_refused_and_not_shown(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(ConfigError, match="type dict") as refusal:
        open_store({"password": "hunter2"})  # type: ignore[arg-type]
    Path("zmqcluster.toml").write_text('[store]\npassword = "hunter2"\n')
    assert main(["config"]) == 2
    assert not has_password(f"{refusal.value} {capsys.readouterr().err}")


@pytest.mark.parametrize("name", ["x.db", "/data/x.db", "year=2026/x.db", "me@host.db", "12:30.db", "a=b"])
def test_a_path_is_a_path_also_in_a_url(name: str) -> None:
    assert repr(open_store(name)) == repr(open_store(f"sqlite:///{name}")) == f"SqliteStore('{Path(name).absolute()}')"


@pytest.mark.parametrize("name", [":memory:", "file:state.db", "host=db dbname=shop", "${DATABASE_URL}"])
def test_a_file_with_an_odd_name_that_an_earlier_release_has_made_stays_the_store(name: str) -> None:
    Path(name).touch()
    assert repr(open_store(name)) == f"SqliteStore('{Path(name).absolute()}')"


@pytest.mark.parametrize("text", ["~/x.db", Path("~/x.db"), "sqlite:///~/x.db", "home/x.db\n", " home/x.db\r\n"])
def test_a_path_means_what_a_shell_would_make_of_it(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(Path("home").absolute()))
    assert repr(open_store(text)) == f"SqliteStore('{Path('home/x.db').absolute()}')"


@pytest.mark.parametrize("text", ["~/x.db", "x.db\n"])
def test_a_file_that_an_earlier_release_has_named_literally_stays_the_store(text: str, caplog) -> None:
    Path("~").mkdir()
    Path(text).touch()
    assert repr(open_store(text)) == f"SqliteStore({str(Path(text).absolute())!r})"
    assert "taken literally" in caplog.text


def test_copies_with_a_newline_becomes_no_file() -> None:
    with pytest.raises(ConfigError, match="white space"):
        open_store("copies\n")


def test_such_a_file_with_a_password_in_its_name_is_neither_shown_nor_left_behind() -> None:
    Path("host=db password=hunter2").touch()
    with pytest.raises(ConfigError, match="earlier release has saved the states") as refusal:
        open_store("host=db password=hunter2")
    assert not has_password(str(refusal.value))
