"""The reference pages agree with the code: their generated tables are current, and the rest names what exists."""

import ast
import re
from pathlib import Path

import zmqcluster as zc
from docs.site.tables import GENERATED, PAGES, with_current_tables
from zmqcluster.program.settings import find_settings
from zmqcluster.runtime.log_escaping import LOGGERS
from zmqcluster.tools.commands.all_commands import COMMANDS

ROOT = Path(__file__).parents[2]
SETTINGS = (ROOT / "docs/reference/settings.md").read_text("utf-8")
SOURCE = "\n".join(
    path.read_text("utf-8") for path in (ROOT / "zmqcluster").rglob("*") if path.suffix in {".py", ".pyx", ".pxi"}
)


def test_generated_tables_are_current() -> None:
    pages = {path.name: path.read_text("utf-8") for path in PAGES}
    assert [name for name, page in pages.items() if with_current_tables(page) != page] == [], "run `make reference`"


def test_stale_table_is_replaced_and_the_prose_stays() -> None:
    page = with_current_tables("Before\n<!-- generated: options ping -->\nstale\n<!-- end of generated -->\nAfter")
    assert "| `--count COUNT` | number of pings; 0: until interrupted; default: `1` |" in page
    assert "stale" not in page
    assert GENERATED.sub("", page) == "Before\n\nAfter"


def test_options_of_each_command_are_listed() -> None:
    requests = GENERATED.findall((ROOT / "docs/reference/command-line.md").read_text("utf-8"))
    listed = [name for request in requests if request.startswith("options ") for name in request.split()[1:]]
    assert sorted(listed) == sorted(COMMANDS.keys() - {"config"})  # which has no options


def test_each_environment_variable_is_listed() -> None:
    assert {name for name in re.findall(r"\bZMQCLUSTER_[A-Z_]+", SOURCE) if f"`{name}`" not in SETTINGS} == set()


def test_examples_of_settings_are_valid(tmp_path: Path) -> None:
    file = tmp_path / "zmqcluster.toml"
    environment = {"ZMQCLUSTER_CONFIG": str(file)}
    for example in re.findall(r"```toml\n(.*?)```", SETTINGS, re.DOTALL):
        file.write_text(example, encoding="utf-8")
        assert "timing" in find_settings(environment)
    values = re.findall(r"^ZMQCLUSTER_TOPOLOGIES=(.*)$", SETTINGS, re.MULTILINE)
    found = [find_settings({**environment, "ZMQCLUSTER_TOPOLOGIES": value})["topologies"] for value in values]
    assert [type(topology) for setting in found for topology in setting.value] == [zc.Local, zc.DNS]


def test_each_logger_is_listed() -> None:
    assert set(LOGGERS) == set(re.findall(r'getLogger\("zmqcluster\.(\w+)"', SOURCE))


def test_runbook_searches_for_text_that_is_logged() -> None:
    trees = [ast.parse(path.read_text("utf-8")) for path in (ROOT / "zmqcluster").rglob("*.py")]
    nodes = [node for tree in trees for node in ast.walk(tree)]
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    strings = "\n".join(str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    runbook = " ".join((ROOT / "docs/reference/metrics.md").read_text("utf-8").split())
    phrases = re.findall(r"log for `([^`]+)`", runbook)
    assert len(phrases) > 4
    assert [phrase for phrase in phrases if phrase not in strings] == []
