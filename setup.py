"""Builds the extension modules, and the description for an index; everything else is in pyproject.toml.

    Cython: the core, and beside it the other modules in turn ──> the C compiler, on all cores

``ZMQCLUSTER_BUILD=development`` compiles without optimisation: quick to build, slow to run. ``make develop`` does that.
``ZMQCLUSTER_BUILD_JOBS`` sets the number of compilers. docs/internals/decisions/compiled-code.md has the reasons.
"""

import gc
import itertools
import math
import multiprocessing
import os
import re
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from multiprocessing.process import BaseProcess
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

if sys.platform == "win32":
    raise SystemExit(
        "zmqcluster does not run on Windows: install it in WSL 2, and connect programs that must run natively "
        "through its gateway (see docs/bus/gateway.md)."
    )

# Compiled are each .pyx, and each .py that has a .pxd beside it: Cython's pure Python mode.
PACKAGE = Path("zmqcluster")
SOURCES = [*PACKAGE.rglob("*.pyx"), *(pxd.with_suffix(".py") for pxd in PACKAGE.rglob("*.pxd"))]
# The core is a third of the work, so it comes first; the codec is the next largest.
FIRST = {"_core": 0, "codec": 1}
SOURCES = sorted(filter(Path.exists, SOURCES), key=lambda path: (FIRST.get(path.stem, 2), -path.stat().st_size, path))
SHARED = "zmqcluster.native.cython_shared"  # Cython's own functions, which every module would otherwise contain

CYTHON_OPTIONS = {
    "shared_utility_qualified_name": SHARED,
    "shared_utility_features_disabled": ["MemoryView"],
    "quiet": True,
    "compiler_directives": {"auto_pickle": False, "emit_code_comments": False, "freethreading_compatible": True},
}

# -g0: debug information, which Python's own flags ask for, takes a third of the time to compile
# -Wno-all: to look for warnings takes a sixth, and without optimisation a third; -w would only hide them
# -fno-plt: calls into a shared libpython without a detour, 5 % of a message's time
FLAGS = ["-g0", "-Wno-all", "-Wno-sign-compare", "-fno-strict-aliasing", "-fno-plt", "-pipe"]
FLAGS += ["-DCYTHON_UNPACK_METHODS=0"]  # long code at each call, for what a bound method does by itself
# For clang, and any other compiler that refuses gcc's flags. On macOS, clang would warn that -fno-plt is unused.
OTHER_OPTIMISATION = ["-O2", "-Wno-unused-command-line-argument"]
GCC_OPTIMISATION = [
    "-O1",
    # The cheap passes of -O2
    *("-finline-small-functions", "-finline-functions", "-fpartial-inlining", "-fipa-cp", "-fipa-ra", "-fcaller-saves"),
    *("-fpeephole2", "-foptimize-sibling-calls", "-fstore-merging", "-ftree-switch-conversion"),
    *("-freorder-blocks-algorithm=stc", "-freorder-functions", "-falign-functions", "-falign-jumps", "-falign-loops"),
    # Without the passes of -O1 for pointers, loops and arithmetic, which find little in code that calls libpython
    *("-fno-tree-pta", "-fno-tree-sra", "-fno-tree-dse", "-fno-dse", "-fno-tree-sink", "-fno-tree-loop-optimize"),
    *("-fno-move-loop-invariants", "-fno-tree-reassoc", "-fno-tree-slsr", "-fno-tree-bit-ccp", "-fno-ssa-backprop"),
    *("-fno-ssa-phiopt", "-fno-if-conversion", "-fno-if-conversion2", "-fno-split-wide-types"),
    "-ftrack-macro-expansion=0",  # it serves only gcc's messages
    # Cython's code for errors makes our inline functions look too long to gcc; 6 % of a message's time
    *("--param=max-inline-insns-single=400", "--param=large-function-growth=1000", "--param=inline-unit-growth=100"),
    '-DCYTHON_SMALL_CODE=__attribute__((cold,optimize("O0")))',  # what runs once, at the import
]
COMPILER_BYTES = 1 << 30  # of the compiler of the core, and of Cython


def cgroup_limit(*names: str) -> float:
    """Return the first number of a container's limit, divided by the second if there is one, or infinity."""
    try:
        words = " ".join(Path("/sys/fs/cgroup", name).read_text() for name in names).split()
        amount, period = (*map(int, words), 1)[:2]
    except (OSError, ValueError):  # no such controller, or "max"
        return math.inf
    return amount / period if amount > 0 else math.inf


def compilers_count() -> int:
    """Return how many compilers the cores and the memory allow, also under the limits of cgroups v2 and v1."""
    if chosen := os.environ.get("ZMQCLUSTER_BUILD_JOBS"):
        if not chosen.isdecimal() or int(chosen) < 1:
            raise SystemExit(f"ZMQCLUSTER_BUILD_JOBS must be a whole number of at least 1, not {chosen!r}")
        return int(chosen)
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    cores = min(cores, cgroup_limit("cpu.max"), cgroup_limit("cpu/cpu.cfs_quota_us", "cpu/cpu.cfs_period_us"))
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    memory = min(memory, cgroup_limit("memory.max"), cgroup_limit("memory/memory.limit_in_bytes"))
    return max(1, min(math.ceil(cores), int(memory // COMPILER_BYTES)))


class ParallelBuild(build_ext):
    """Compiles each module as soon as Cython has translated it. Only what has changed is translated or compiled."""

    def run(self) -> None:
        self.remove_outdated(Path(self.build_lib))
        if self.inplace:
            self.remove_outdated(Path())
        super().run()

    def remove_outdated(self, root: Path) -> None:
        """Remove the extensions of files that are no longer compiled. Python would import them instead of the files."""
        for built in (root / PACKAGE).rglob("*.so"):
            name = ".".join([*built.relative_to(root).parent.parts, built.name.partition(".")[0]])
            if name not in MODULES:
                built.unlink(missing_ok=True)  # another Python may be building here too

    def build_extensions(self) -> None:
        flags = [*self.optimisation(), *FLAGS]
        self.numbers, self.translating = itertools.count(1), threading.Lock()  # Cython is not thread-safe
        gc.disable()  # to search Cython's syntax trees for garbage takes a quarter of its time
        core, *others = self.extensions
        translator = multiprocessing.get_context("fork").Process(target=self.translate, args=(core,))
        translator.start()  # before there are threads
        compilers = ThreadPoolExecutor(compilers_count())
        try:
            jobs = [compilers.submit(self.compile, core, flags, translator)]
            jobs += [compilers.submit(self.compile, module, flags) for module in others]
            for job in as_completed(jobs):
                job.result()
        finally:
            compilers.shutdown(cancel_futures=True)
            gc.freeze()  # Python would search the trees at its end, too

    def optimisation(self) -> list[str]:
        if os.environ.get("ZMQCLUSTER_BUILD") == "development":
            return ["-O0"]
        command = [*self.compiler.compiler_so, *GCC_OPTIMISATION, "-fsyntax-only", "-x", "c", "-"]
        probe = subprocess.run(command, input=b"int probe;", capture_output=True)
        return GCC_OPTIMISATION if probe.returncode == 0 else OTHER_OPTIMISATION

    def c_file(self, module: Extension) -> Path:
        return Path(self.build_temp, *module.name.split(".")).with_suffix(".c")

    def translate(self, module: Extension) -> None:
        """Write the C file of ``module``, unless it is up to date."""
        from Cython.Build import cythonize

        target = self.c_file(module)
        is_stale = self.force or not target.exists() or target.stat().st_mtime < Path("setup.py").stat().st_mtime
        cythonize(module, build_dir=self.build_temp, force=is_stale, **CYTHON_OPTIONS)

    def compile(self, module: Extension, flags: list[str], translator: BaseProcess | None = None) -> None:
        """Build ``module`` unless it is up to date, and show the progress. ``translator`` has begun to write its C."""
        if translator is None:
            with self.translating:
                self.translate(module)
        else:
            translator.join()
            if translator.exitcode != 0:
                raise SystemExit(f"Cython has failed to translate {module.name}")
        module.sources, module.extra_compile_args = [str(self.c_file(module))], flags
        began_s = time.time()
        self.build_extension(module)
        number = next(self.numbers)
        if os.path.getmtime(self.get_ext_fullpath(module.name)) >= began_s:
            print(f"[{number:2}/{len(self.extensions)}] compiled {module.name}\n", end="", flush=True)


def description() -> str:
    """Return the README with paths in place of its relative links and images, which an index cannot resolve."""
    code_or_link = re.compile(r"^```.*?^```|!?\[([^][]+)\]\(([^):#]*)(?:#[^)]*)?\)", re.DOTALL | re.MULTILINE)

    def replace(found: re.Match[str]) -> str:
        text, path = found.groups()
        return found[0] if text is None else f"{text} (`{path}`)" if path else text

    readme = code_or_link.sub(replace, Path("README.md").read_text(encoding="utf-8"))
    return f"{readme}\nThe paths on this page are files of the source distribution.\n"


MODULES = {".".join(source.with_suffix("").parts): [source.as_posix()] for source in SOURCES} | {SHARED: []}
setup(
    ext_modules=[Extension(name, sources, libraries=["dl", "pthread"]) for name, sources in MODULES.items()],
    cmdclass={"build_ext": ParallelBuild},
    long_description=description(),
    long_description_content_type="text/markdown",
)
