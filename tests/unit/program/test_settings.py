"""Settings of a node from its environment and a file; see also the command ``config``."""

import re
from pathlib import Path
from typing import Any

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.dns import DNS
from zmqcluster.network.discovery.local import Local
from zmqcluster.network.discovery.static import Static
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.program.settings import ProgramSettings, complete, find_settings

NAME = "shop@10.0.0.5"
TEXT = f'# the shop\n\nname = "{NAME}"\nhidden = true\nallow = ["10.0.0.0/8"]\n'


def found(text: str | bytes, folder: Path, **variables: str) -> dict[str, Any]:
    path = folder / "shop.toml"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    environment = {"ZMQCLUSTER_CONFIG": str(path), **{f"ZMQCLUSTER_{name}": value for name, value in variables.items()}}
    return {name: setting.value for name, setting in find_settings(environment).items()}


@pytest.mark.parametrize(
    "content",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        TEXT.replace("name", "Name").replace("hidden", "HIDDEN").encode(),
    ],
    ids=["plain", "BOM", "CRLF", "CR", "capitals"],
)
def test_file_saved_as_utf_8_then_the_same_settings(content: bytes, tmp_path: Path) -> None:
    assert found(content, tmp_path) == {"name": NAME, "hidden": True, "allow": ["10.0.0.0/8"]}


@pytest.mark.parametrize(
    ("content", "cure"),
    [
        (TEXT.encode("utf-16"), "save it as UTF-8"),
        (TEXT.replace("the shop", "B\u00fcro").encode("cp1252"), "save it as UTF-8"),
        (TEXT.replace('"', "\u201d"), "line 3.* straight quotes"),
        (TEXT.replace("true", "True"), "line 4.* lowercase"),
    ],
    ids=["utf-16", "cp1252", "typographic quotes", "True"],
)
def test_file_that_is_not_toml_in_utf_8_then_the_error_has_the_cure(content, cure, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=cure):
        found(content, tmp_path)


def test_variable_and_file_then_the_variable_counts(tmp_path: Path) -> None:
    settings = found(TEXT, tmp_path, NAME='"other@10.0.0.6"', ALLOW="10.1.0.0/16, 10.2.0.0/16", HIDDEN="No")
    assert settings == {"name": "other@10.0.0.6", "hidden": False, "allow": ["10.1.0.0/16", "10.2.0.0/16"]}


def test_argument_of_the_program_then_it_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_NAME", NAME)
    monkeypatch.setenv("ZMQCLUSTER_CLUSTER", "shop")
    monkeypatch.setenv("ZMQCLUSTER_HEALTH", "0.0.0.0:9180")
    assert complete({"name": None}) == ({"name": None, "cluster": "shop"}, ProgramSettings("0.0.0.0:9180"))
    monkeypatch.setenv("ZMQCLUSTER_SHUTDOWN_S", "25")
    assert complete({}) == ({"name": NAME, "cluster": "shop"}, ProgramSettings("0.0.0.0:9180", 25.0))


def test_no_file_in_the_working_directory_then_no_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert find_settings({}) == {}
    (tmp_path / "zmqcluster.toml").write_text(TEXT)
    assert find_settings({})["name"].source == "zmqcluster.toml"


def test_cookie_file_then_beside_the_settings_and_variables_come_first(tmp_path: Path) -> None:
    assert found('cookie_file = "cookie"', tmp_path) == {"cookie": tmp_path / "cookie"}
    assert found('cookie_file = "cookie"', tmp_path, COOKIE="other") == {}


def test_timing_then_a_preset_with_changes(tmp_path: Path) -> None:
    assert found("", tmp_path, TIMING="WAN") == {"timing": Timing.wan()}
    assert found("[timing]\nhung_ms = 90_000", tmp_path)["timing"].hung_ms == 90_000


@pytest.mark.parametrize(
    "text",
    [
        '[topologies.names]\ntype = "DNS"\nquery = "shop"\nnode_basename = "a"\n[topologies.host]\ntype = "local"',
        'topologies = { names = { type = "dns", query = "shop", node-basename = "a" }, host = { type = "Local" } }',
    ],
)
def test_topologies_in_a_file_then_each_with_its_options_and_label(text: str, tmp_path: Path) -> None:
    names, host = found(text, tmp_path)["topologies"]
    assert isinstance(names, DNS) and (names.query, names.label) == ("shop", "names")
    assert isinstance(host, Local) and host.label == "host"


def test_topologies_in_a_variable_then_names_or_an_inline_table(tmp_path: Path) -> None:
    assert [type(each).__name__ for each in found("", tmp_path, TOPOLOGIES="local, Multicast")["topologies"]] == [
        "Local",
        "Multicast",
    ]
    (static,) = found("", tmp_path, TOPOLOGIES=f'{{ a = {{ type = "Static", names = ["{NAME}"] }} }}')["topologies"]
    assert isinstance(static, Static) and static.names == (NAME,)


def test_options_in_quotes_then_the_same_as_without(tmp_path: Path) -> None:
    text = """
        cluster = ""
        allow = "10.0.0.0/8 10.1.0.0/16"
        timing = {hung_ms = "90000"}
        [topologies.a]
        type = "Multicast"
        port = "7000"
        broadcast = "no"
        interval_s = "2.5"
        [topologies.b]
        type = "Static"
        names = "a@10.0.0.5, b@10.0.0.6"
    """
    settings = found(text, tmp_path)
    assert sorted(settings) == ["allow", "timing", "topologies"]  # an empty text is no setting, as an empty variable
    assert (settings["allow"], settings["timing"].hung_ms) == (["10.0.0.0/8", "10.1.0.0/16"], 90_000)
    multicast, static = settings["topologies"]
    assert (multicast._port, multicast._is_broadcast, multicast.interval_s) == (7000, False, 2.5)
    assert static.names == ("a@10.0.0.5", "b@10.0.0.6")


def test_topologies_as_a_list_of_tables_then_each_is_used(tmp_path: Path) -> None:
    settings = found(f'[[topologies]]\nType = "Local"\n[[topologies]]\ntype = "Static"\nnames = ["{NAME}"]', tmp_path)
    assert [type(each) for each in settings["topologies"]] == [Local, Static]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("nme = 5", "shop.toml: there is no setting 'nme': did you mean name?"),
        ("name = 5", "shop.toml: name is text in quotes, not 5"),
        (f"name = {NAME}", "(at line 1, column 8). Put strings in straight quotes"),
        ('hidden = "perhaps"', "true or false"),
        ('cookie = "secret"', "write cookie_file = "),
        ('shutdown_s = "long"', "shutdown_s is a number of seconds, not 'long'"),
        ('timing = "slow"', "one of local, lan, wan, not 'slow'"),
        ("[timing]\nbeat = 5", "Timing has no beat"),
        ('[topologies.a]\ntype = "Consul"', "topologies.a: the type of a topology is one of Static, HostsFile"),
        ('[topologies.a]\ntype = "DNS"', "missing 2 required positional arguments"),
        (
            '[topologies.a]\ntype = "Local"\ninterval = 5',
            "topologies.a: Local has no option 'interval': did you mean interval_s",
        ),
        (b'name = "\xff"', "save it as UTF-8"),
        ('timing = {hung_ms = "long"}', "shop.toml: timing: hung_ms is a number, not 'long'"),
        ('[topologies.a]\ntype = "Multicast"\nbroadcast = "maybe"', "topologies.a: broadcast is true or false"),
    ],
)
def test_mistake_then_config_error_with_its_place(text: Any, problem: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=re.escape(problem)):
        found(text, tmp_path)


def test_missing_file_then_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="No such file"):
        find_settings({"ZMQCLUSTER_CONFIG": str(tmp_path / "none.toml")})


def test_misspelt_variable_then_a_warning_names_the_setting(caplog: pytest.LogCaptureFixture) -> None:
    variables = ("ZMQCLUSTER_COOKE", "ZMQCLUSTER_TOPOLOGY", "ZMQCLUSTER_PORT", "ZMQCLUSTER_SERVICE_HOST")
    find_settings(dict.fromkeys(variables, "x"))
    assert [record.getMessage() for record in caplog.records] == [
        "$ZMQCLUSTER_COOKE is not a setting: did you mean $ZMQCLUSTER_COOKIE?",
        "$ZMQCLUSTER_TOPOLOGY is not a setting: did you mean $ZMQCLUSTER_TOPOLOGIES?",
    ]
