"""Generated tables of the reference: ``make reference`` writes them into the pages, and counts the manual's words.

A page asks for a table with two comments, which name a function of ``TABLES`` and its arguments:

    <!-- generated: options ping top -->
    <!-- end of generated -->

The tables are committed, so that the pages can be read in the repository. To change one, edit the help text or the
docstring that it comes from. There, a path such as docs/bus/guide.md#streams becomes a link.
"""

import argparse
import inspect
import re
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import zmqcluster as zc
from zmqcluster.program.settings import PARSERS, PREFIX, ProgramSettings
from zmqcluster.runtime.log_escaping import LOGGERS
from zmqcluster.tools.commands.all_commands import COMMANDS
from zmqcluster.tools.commands.chosen_store import add_store
from zmqcluster.tools.commands.command import add_security
from zmqcluster.tools.monitoring.metrics import METRICS

DOCS = Path(__file__).parents[1]
PAGES = sorted((DOCS / "reference").glob("*.md"))
GENERATED = re.compile(r"<!-- generated: (.+?) -->\n.*?<!-- end of generated -->", re.DOTALL)

Configure = Callable[[argparse.ArgumentParser], None]


def with_current_tables(page: str) -> str:
    """Return the text of a page, with its tables as the code has them now."""

    def generate(block: re.Match[str]) -> str:
        name, *arguments = block[1].split()
        return f"<!-- generated: {block[1]} -->\n\n{TABLES[name](*arguments)}\n\n<!-- end of generated -->"

    return GENERATED.sub(generate, page)


# --- Markdown


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"

    return "\n".join([line(head), "|---" * len(head) + "|", *map(line, rows)])


def _code(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _markdown(text: str) -> str:
    """Return a docstring or a help text as one line of Markdown."""
    text = " ".join(text.split())
    text = re.sub(r"`+([^`]+)`+|(--[a-z-]+)", lambda code: f"`{code[1] or code[2]}`", text)
    return re.sub(r"\bdocs/(\w+/([\w-]+\.md)(?:#[\w-]+)?)", r"[\2](../\1)", text)


# --- commands


def commands() -> str:
    return _table(["command", "what it does"], [(f"`{name}`", each.about) for name, each in COMMANDS.items()])


def security_options() -> str:
    return _table(["option", "meaning"], map(_option_row, _actions(add_security)))


def store_options() -> str:
    return _table(["option", "meaning"], map(_option_row, _own_actions(add_store, add_security)))


def options(*names: str) -> str:
    """Return a table for each of these commands, without the options that many share."""
    tables = []
    for name in names:
        own = _own_actions(COMMANDS[name].configure, add_store, add_security)
        if isinstance(own[0], argparse._SubParsersAction):  # as in `cookie gen`
            [(word, parser)] = own[0].choices.items()
            name, own = f"{name} {word}", [action for action in parser._actions if action.dest != "help"]
        synopsis = " ".join([name, *(_usage(action) for action in own if not action.option_strings)])
        tables.append(_table([f"`{synopsis}`", "meaning"], map(_option_row, own)))
    return "\n\n".join(tables)


def _actions(configure: Configure) -> list[argparse.Action]:
    parser = argparse.ArgumentParser(add_help=False)
    configure(parser)
    return [action for action in parser._actions if action.help != argparse.SUPPRESS]


def _own_actions(configure: Configure, *groups: Configure) -> list[argparse.Action]:
    """Return the arguments of ``configure``, without each of these groups that it has as a whole."""
    own = {(action.dest, action.help): action for action in _actions(configure)}
    for group in groups:
        shared = {(action.dest, action.help) for action in _actions(group)}
        if shared <= own.keys():
            own = {key: action for key, action in own.items() if key not in shared}
    return list(own.values())


def _value(action: argparse.Action) -> str:
    metavar = action.metavar or action.dest.upper()
    return metavar if isinstance(metavar, str) else " ".join(metavar)


def _usage(action: argparse.Action) -> str:
    """Return how an argument is written, such as ``--wait [NAME]``."""
    form = {0: "", "?": "[{}]", "*": "[{}…]", "+": "{}…"}.get(action.nargs, "{}")
    return " ".join([*action.option_strings, form.format(_value(action))]).strip()


def _option_row(action: argparse.Action) -> tuple[str, str]:
    meaning = _markdown(action.help.replace("%%", "%"))
    if action.choices:
        meaning = f"{_code(action.choices)}: {meaning}"
    if action.default and "default" not in meaning:
        meaning += f"; default: `{action.default}`"
    return f"`{_usage(action) if action.option_strings else _value(action)}`", meaning


# --- settings


def settings() -> str:
    rows = [(f"`{name}`", f"`{PREFIX}{name.upper()}`", *_node_options()[name]) for name in PARSERS]
    return _table(["argument and key", "environment variable", "default", "meaning"], rows)


def code_only_options() -> str:
    names = [name for name in _node_options() if name not in {*PARSERS, "cookie"}]  # the cookie has a section
    return _table(["argument", "default", "meaning"], [(f"`{name}`", *_node_options()[name]) for name in names])


def _node_options() -> dict[str, tuple[str, str]]:
    """Return the default and the description of each keyword argument of ``zc.run``."""
    described = _described_arguments(zc.Node) | _described_arguments(zc.run)
    own = [each for each in inspect.signature(zc.run).parameters.values() if each.kind is each.KEYWORD_ONLY]
    others = [each for source in (zc.Node, ProgramSettings) for each in inspect.signature(source).parameters.values()]
    defaults = {each.name: f"`{each.default!r}`" for each in [*own, *others]}
    defaults["services"] = "the inspector"  # the signature has the default of Node, which zc.run replaces
    return {name: (default, described[name]) for name, default in defaults.items()}


def _described_arguments(function: object) -> dict[str, str]:
    section = inspect.getdoc(function).partition("Args:\n")[2].partition("\nRaises:")[0]
    entries = re.findall(r"^    (\w+): (.*(?:\n {8}.*)*)", section, re.MULTILINE)
    return {name: _markdown(text) for name, text in entries}


# --- metrics and loggers


def metrics() -> str:
    rows = [(f"`{each.name}`", each.kind, _code(each.labels), each.help) for each in METRICS]
    return _table(["name", "type", "labels", "meaning"], rows)


def loggers() -> str:
    return f"All loggers are children of `zmqcluster`: {_code(LOGGERS)}."


TABLES = {
    table.__name__: table
    for table in (
        *(commands, security_options, store_options, options),
        *(settings, code_only_options, metrics, loggers),
    )
}


def main() -> None:
    for path in PAGES:
        page = path.read_text("utf-8")
        if (current := with_current_tables(page)) != page:
            path.write_text(current, "utf-8")
            print(f"wrote docs/reference/{path.name}")
    manual = "\n".join(path.read_text("utf-8") for path in DOCS.rglob("*.md") if path.parent.name != "api")
    by_hand = len(GENERATED.sub("", manual).split())
    print(f"the manual has {by_hand:,} hand-written words, and {len(manual.split()) - by_hand:,} generated ones")


if __name__ == "__main__":
    main()
