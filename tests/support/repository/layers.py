"""Layer rules of the package: reads every import and names those that break a rule.

A row of ``ROWS`` imports lower rows only, siblings of a row never import each other, and there is no cycle. Imports in
functions and under ``if TYPE_CHECKING`` count. No module of the package is imported by a string. A folder named
``protocol`` holds protocol cores: it imports no I/O, clock or randomness, and nothing of its feature but such folders.

No row below ``durable`` imports it or a SQL store. ``DURABLE_DOOR`` is the single exception. The folders of ``durable``
are ordered like the rows.

The Bus stands beside durable workers, although its row is higher, because it starts nodes through ``program``. Of the
rows from ``durable`` up to that, it imports only ``HEALTH_ENDPOINT``, and that lazily.

Django is imported only in ``DJANGO_HOMES``. The rest of the package reaches its integration through ``DJANGO_DOORS``,
which do not import it.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from zmqcluster.support.lazy_imports import DURABLE_PACKAGE, is_durable

PACKAGE = "zmqcluster"
GROUPING_FOLDERS = ("support", "network", "tools")  # each of their entries has its own place in the rows
ROWS = [
    ["frozen", "system", "constants"],
    [
        *("errors", "exits", "telemetry", "lazy_imports"),
        *("shown_text", "secret_text", "node_local", "node_log", "own_command", "up_channel"),
    ],
    ["private_names", "pytest_run", "interrupts", "locks"],
    ["forks"],
    ["core", "daemon_threads"],
    ["ids", "host_lookup", "end_of_loop", "late_imports", "values"],
    ["protocol", "transport", "etcd"],
    ["wire", "stores", "integrations", "node_identity"],
    ["discovery"],
    ["runtime"],
    ["otp"],
    ["cluster"],
    ["durable"],
    ["pydantic_ai"],
    ["monitoring", "testing", "web"],
    ["program"],
    ["bus"],
    ["dashboard", "gateway", "adapters", "launcher"],
    ["__init__"],
    ["demo", "lab", "chaos", "bench"],
    ["commands"],
    ["__main__"],
    ["django"],
]
# The folders and top modules of durable workers, from the bottom. Each imports only earlier ones.
DURABLE_FOLDERS = [
    *("commit", "state", "rows", "alarms", "once", "mail", "jobs", "indexes", "cleanup"),
    *("server", "workers", "limits", "assembly"),
]
CORE = {"_core", "native"}
USERS_OF_FACADE = {"demo", "lab"}  # a program that uses the package, and the host of such programs
DOORS = {f"{PACKAGE}._core": "core", f"{PACKAGE}.native.ids": "ids"}
ROW_OF = {group: row for row, groups in enumerate(ROWS) for group in groups}
SQL_STORES = (f"{PACKAGE}.stores.sqlite", f"{PACKAGE}.stores.postgres", "sqlite3", "psycopg")
# The one import of durable workers from below: lazily in this file, when a class says ``durable=``.
DURABLE_DOOR = (f"{PACKAGE}/otp/server/durability.py", f"{DURABLE_PACKAGE}.assembly")
MESSAGE = f"{PACKAGE}.bus.message"  # it imports nothing of the package, and a server's node builds such messages
HEALTH_ENDPOINT = f"{PACKAGE}.tools.monitoring.health"
IMPURE = {"asyncio", "socket", "time", "random"}
HOME_OF = {
    "zmq": f"{PACKAGE}/network/transport/zeromq/sockets.py",
    "msgpack": f"{PACKAGE}/network/wire/msgpack_codec.py",
    "aiohttp": f"{PACKAGE}/network/etcd/client.py",
}
PLAIN_PYZMQ = f"{PACKAGE}.tools.bench"  # it measures zmq and msgpack without the package
DJANGO_LIBRARIES = {"django", "asgiref"}
DJANGO_INTEGRATION = f"{PACKAGE}.integrations.django"
DJANGO_DOORS = {f"{DJANGO_INTEGRATION}.detection", f"{DJANGO_INTEGRATION}.private_names"}
DJANGO_HOMES = (DJANGO_INTEGRATION, f"{PACKAGE}.django", f"{DURABLE_PACKAGE}.mail.transactional.django_adapter")

_CYTHON = re.compile(r"\s*(?:from\s+(?P<source>[\w.]+)\s+c?import\s+(?P<names>[^#]+)|c?import\s+(?P<plain>[^#]+))")


@dataclass(frozen=True, slots=True)
class Import:
    """One imported module: where, what, and how."""

    path: str
    line: int
    target: str  # a dotted name; a module of the package where it is one
    by_string: bool = False
    for_types: bool = False
    is_lazy: bool = False  # with ``lazy``, or inside a function

    @property
    def is_durable_door(self) -> bool:
        return self.is_lazy and (self.path, self.target) == DURABLE_DOOR


def sources(root: Path) -> dict[str, str]:
    """Return the text of every .py, .pyx, .pxd and .pxi of the package under ``root``, by its path."""
    paths = sorted(path for path in (root / PACKAGE).rglob("*") if path.suffix in (".py", ".pyx", ".pxd", ".pxi"))
    return {path.relative_to(root).as_posix(): path.read_text(encoding="utf-8") for path in paths}


def findings(files: Mapping[str, str]) -> list[str]:
    """Return ``path:line: rule`` for each import that breaks a rule, sorted."""
    modules = {module_of(path) for path in files}
    imports = [found for path, text in files.items() for found in imports_of(path, text, modules)]
    imports = [each for each in imports if not each.is_durable_door]
    found = {f"{each.path}:{each.line}: {rule}" for each in imports for rule in broken_rules(each)}
    return sorted(found | set(cycles(imports)))


def module_of(path: str) -> str:
    """Return the dotted name of a file: ``zmqcluster/otp/__init__.py`` is ``zmqcluster.otp``."""
    dotted = path.rsplit(".", 1)[0].replace("/", ".")
    return dotted.removesuffix(".__init__")


def group_of(module: str) -> str:
    """Return the word that stands for a module in ``ROWS``."""
    parts = module.split(".")
    if len(parts) == 1:
        return "__init__"
    if module == MESSAGE:
        return "values"
    if parts[1] in GROUPING_FOLDERS and len(parts) > 2:
        return parts[2]
    return "core" if parts[1] in CORE else parts[1]


def imports_of(path: str, text: str, modules: set[str]) -> Iterator[Import]:
    if path.endswith((".py", ".pyi")):
        visitor = _Visitor(path, modules)
        visitor.visit(ast.parse(text, path))
        return iter(visitor.found)
    return _cython_imports(path, text, modules)


def broken_rules(each: Import) -> Iterator[str]:
    if each.by_string:
        yield f"{each.target} is imported by a string"
    top = each.target.split(".")[0]
    is_exempt = each.for_types or is_within(module_of(each.path), PLAIN_PYZMQ)
    if top in HOME_OF and each.path != HOME_OF[top] and not is_exempt:
        yield f"{top} is imported outside {HOME_OF[top]}"
    importer = group_of(module_of(each.path))
    if is_protocol(module_of(each.path)):
        is_above = top == PACKAGE and ROW_OF.get(group_of(each.target), 0) > ROW_OF["protocol"]
        if (top in IMPURE and not each.for_types) or (is_above and not is_protocol(each.target)):
            yield f"a protocol core imports {each.target}"
    if each.target in DOORS and each.path.endswith(".py") and importer not in ("core", DOORS[each.target]):
        yield f"{each.target} is imported, not {PACKAGE}.{DOORS[each.target]}"
    if top == PACKAGE:
        yield from _broken_row_rules(importer, each.target)
    is_below_durable = ROW_OF.get(importer, len(ROWS)) < ROW_OF["durable"]
    if (is_below_durable or importer == "bus") and importer != "stores" and is_sql_store(each.target):
        yield f"{importer} imports {each.target}, a SQL store"
    if importer == "bus" and top == PACKAGE:
        stands_on_durable = ROW_OF["durable"] <= ROW_OF.get(group_of(each.target), 0) < ROW_OF["program"]
        if stands_on_durable and not (each.target == HEALTH_ENDPOINT and each.is_lazy):
            yield f"the Bus imports {each.target}, which does not lie below it"
    if importer == "durable" and is_durable(each.target):
        yield from _broken_folder_rules(module_of(each.path), each.target)
    yield from _broken_django_rules(module_of(each.path), each.target)


def _broken_django_rules(importer: str, target: str) -> Iterator[str]:
    may_import_django = is_within(importer, *DJANGO_HOMES) and importer not in DJANGO_DOORS
    if target.split(".")[0] in DJANGO_LIBRARIES and not may_import_django:
        yield f"{target} is imported outside DJANGO_HOMES"
    is_behind_doors = is_within(target, DJANGO_INTEGRATION) and target not in DJANGO_DOORS
    if is_behind_doors and not is_within(importer, DJANGO_INTEGRATION):
        yield f"{target} is imported, not one of DJANGO_DOORS"


def _broken_folder_rules(importer: str, target: str) -> Iterator[str]:
    own_folder = durable_folder_of(importer)
    imported_folder = durable_folder_of(target)
    if own_folder not in DURABLE_FOLDERS or imported_folder not in DURABLE_FOLDERS:
        yield f"{importer} or {target} is in no folder of DURABLE_FOLDERS"
    elif DURABLE_FOLDERS.index(own_folder) < DURABLE_FOLDERS.index(imported_folder):
        yield f"durable/{own_folder} imports durable/{imported_folder}, a higher folder"


def durable_folder_of(module: str) -> str:
    return module.removeprefix(f"{DURABLE_PACKAGE}.").split(".")[0]


def is_sql_store(module: str) -> bool:
    return is_within(module, *SQL_STORES)


def is_within(module: str, *packages: str) -> bool:
    return any(module == each or module.startswith(f"{each}.") for each in packages)


def is_protocol(module: str) -> bool:
    return "protocol" in module.split(".")


def _broken_row_rules(importer: str, target: str) -> Iterator[str]:
    imported = group_of(target)
    if importer == "demo":
        if imported not in ("demo", "__init__", "shown_text"):  # it escapes its output as all commands do
            yield f"the demo imports {imported}, not the public names"
    elif imported == "__init__" and importer not in USERS_OF_FACADE:
        yield "the facade is imported"
    elif importer not in ROW_OF or imported not in ROW_OF:
        yield f"{importer if importer not in ROW_OF else imported} has no row"
    elif ROW_OF[importer] < ROW_OF[imported]:
        yield f"{importer} imports {imported}, a higher row"
    elif ROW_OF[importer] == ROW_OF[imported] and importer != imported:
        yield f"{importer} imports {imported}, a sibling of its row"


def cycles(imports: list[Import]) -> Iterator[str]:
    """Yield each import that closes a cycle, with the way back to where it stands."""
    edges: dict[str, set[str]] = {}
    for each in imports:
        edges.setdefault(module_of(each.path), set()).add(each.target)
    ways = {target: _ways_from(edges, target) for target in {each.target for each in imports}}
    for each in imports:
        start = module_of(each.path)
        if each.target == start:
            continue  # a .pyx cimports its own .pxd
        if way := ways[each.target].get(start):
            yield f"{each.path}:{each.line}: an import cycle: {' -> '.join([start, *way])}"


def _ways_from(edges: Mapping[str, set[str]], start: str) -> dict[str, list[str]]:
    """Return the shortest way to each module that ``start`` imports, directly or not."""
    ways, seen = [[start]], {start}
    for way in ways:
        for target in sorted(edges.get(way[-1], set()) - seen):
            seen.add(target)
            ways.append([*way, target])
    return {way[-1]: way for way in ways}


def _targets(source: str, names: list[str], modules: set[str]) -> list[str]:
    """``from source import names``: submodules where the names are modules, else ``source`` itself."""
    return sorted({f"{source}.{name}" if f"{source}.{name}" in modules else source for name in names})


class _Visitor(ast.NodeVisitor):
    def __init__(self, path: str, modules: set[str]) -> None:
        self.path, self.modules = path, modules
        package = module_of(path).split(".")
        self.package = package if path.endswith("__init__.py") else package[:-1]
        self.found: list[Import] = []
        self._type_blocks = 0
        self._functions = 0

    def _add(self, node: ast.Import | ast.ImportFrom, targets: list[str]) -> None:
        for target in targets:
            how = {"for_types": self._type_blocks > 0, "is_lazy": self._functions > 0 or bool(node.is_lazy)}
            self.found.append(Import(self.path, node.lineno, target, **how))

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.AsyncFunctionDef) -> None:
        self._functions += 1
        self.generic_visit(node)
        self._functions -= 1

    visit_AsyncFunctionDef = visit_FunctionDef

    def visit_Import(self, node: ast.Import) -> None:
        self._add(node, [alias.name for alias in node.names])

    def visit_ImportFrom(self, node: ast.ImportFrom) -> None:
        above = self.package[: len(self.package) - node.level + 1] if node.level else []
        source = ".".join([*above, *([node.module] if node.module else [])])
        self._add(node, _targets(source, [alias.name for alias in node.names], self.modules))

    def visit_If(self, node: ast.If) -> None:
        for_types = ast.unparse(node.test) in ("TYPE_CHECKING", "typing.TYPE_CHECKING")
        self._type_blocks += for_types
        for child in node.body:
            self.visit(child)
        self._type_blocks -= for_types
        for child in node.orelse:
            self.visit(child)

    def visit_Call(self, node: ast.Call) -> None:
        if ast.unparse(node.func).endswith(("import_module", "__import__")) and node.args:
            name = ast.unparse(node.args[0]).lstrip("f").strip("'")
            if name.split(".")[0] == PACKAGE:
                self.found.append(Import(self.path, node.lineno, name, by_string=True))
        self.generic_visit(node)


def _cython_imports(path: str, text: str, modules: set[str]) -> Iterator[Import]:
    """The imports of a Cython file, line by line."""
    for line, content in enumerate(text.splitlines(), 1):
        if match := _CYTHON.fullmatch(content.split("#")[0].rstrip()):
            yield from (Import(path, line, target) for target in _cython_targets(match, modules))


def _cython_targets(match: re.Match[str], modules: set[str]) -> list[str]:
    names = [name.split(" as ")[0].strip(" ()") for name in (match["names"] or match["plain"]).split(",")]
    return _targets(match["source"], names, modules) if match["source"] else names
