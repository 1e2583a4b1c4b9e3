"""Cross-compiler: builds the package with setup.py and zig's clang, and checks what the modules link to.

    python .ci/ports/cross_compile.py TARGET        writes the package to build/ports/TARGET/lib

``macos`` is arm64 macOS 11, and ``musl`` is x86-64 Linux with musl. ``portable`` is this machine, with the branches of
the C code that other systems take, so it is the only one that can run here.

The headers and the symbols of the C libraries are zig's copies. Three things differ from a build on the target: the
compiler is zig's clang, Python's headers are this machine's with pyconfig.h of this folder, and a module for macOS
is a dynamic library, because zig cannot link a bundle.
"""

import ctypes
import os
import re
import shlex
import shutil
import struct
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import ziglang

ROOT = Path(__file__).resolve().parents[2]
WORK = ROOT / "build/ports"
ZIG = Path(ziglang.__file__).parent

# Source: mach-o/loader.h and mach-o/nlist.h
MH_MAGIC_64, CPU_TYPE_ARM64, MH_DYLIB, LC_SYMTAB = 0xFEEDFACF, 0x0100000C, 6, 2
N_EXT, N_SECT = 0x01, 0x0E


class Symbols(NamedTuple):
    exported: set[str]
    imported: set[str]


def mach_o_symbols(module: Path) -> Symbols:
    image = module.read_bytes()
    magic, processor, _, kind, commands_count = struct.unpack_from("<5I", image)
    if (magic, processor, kind) != (MH_MAGIC_64, CPU_TYPE_ARM64, MH_DYLIB):
        sys.exit(f"{module} is not a Mach-O library for arm64")
    symbols, offset = Symbols(set(), set()), 32  # the size of the header
    for _ in range(commands_count):
        command, command_bytes = struct.unpack_from("<2I", image, offset)
        if command == LC_SYMTAB:
            table, count, strings = struct.unpack_from("<3I", image, offset + 8)
            for index, flags, *_ in struct.iter_unpack("<IBBHQ", image[table : table + 16 * count]):
                name = image[strings + index : image.index(0, strings + index)].decode().removeprefix("_")
                if flags == N_EXT:
                    symbols.imported.add(name)
                elif flags == N_EXT | N_SECT:
                    symbols.exported.add(name)
        offset += command_bytes
    return symbols


def elf_symbols(module: Path) -> Symbols:
    listing = subprocess.check_output(["nm", "--dynamic", "--portability", module], text=True)
    kinds = dict(line.split()[:2] for line in listing.splitlines())
    return Symbols(
        exported={name for name, kind in kinds.items() if kind not in ("U", "w")},
        imported={name for name, kind in kinds.items() if kind == "U"},
    )


def symbols_of_libsystem() -> set[str]:
    stub = (ZIG / "lib/libc/darwin/libSystem.tbd").read_text(encoding="utf-8")
    return set(re.findall(r"[\s']_([\w$]+)", stub)) | {"dyld_stub_binder"}  # the one name without an underscore


def symbols_of_musl() -> set[str]:
    """Return the symbols of the stub that zig has written to its cache, to link the modules."""
    return elf_symbols(max((WORK / "musl/zig").rglob("libc.so"), key=os.path.getmtime)).exported


def check_symbols(modules: list[Path], symbols_of: Callable[[Path], Symbols], of_library: set[str]) -> None:
    """Exit unless each module has its entry point, and imports only from Python and the C library.

    The linker cannot check that, because it leaves Python's symbols undefined until the import.
    """
    problems, imported = [], set()
    for module in modules:
        symbols = symbols_of(module)
        imported |= symbols.imported
        if f"PyInit_{module.name.partition('.')[0]}" not in symbols.exported:
            problems.append(f"{module} has no entry point")
        for name in sorted(symbols.imported - of_library):
            is_of_python = name.startswith(("Py", "_Py")) and hasattr(ctypes.pythonapi, name)
            if not is_of_python:
                problems.append(f"{module} needs {name}, which neither Python nor the C library has")
    if problems:
        sys.exit("\n".join(problems))
    print(f"they import {len(imported & of_library)} symbols of the C library, and only Python's besides")


def python_headers(folder: Path) -> list[str]:
    """Copy Python's headers to ``folder``, with our pyconfig.h. Return the compiler's flags for them."""
    shutil.copytree(sysconfig.get_path("include"), folder, dirs_exist_ok=True)
    shutil.copy2(Path(__file__).with_name("pyconfig.h"), folder)
    return [f"-I{folder}", *(["-DPy_GIL_DISABLED=1"] if sysconfig.get_config_var("Py_GIL_DISABLED") else [])]


def copy_c_files(folder: Path) -> None:
    """Copy the C files of the ordinary build with their times, so that Cython does not translate the modules again."""
    ordinary = ROOT / f"build/temp.{sysconfig.get_platform()}-{sys.implementation.cache_tag}{sys.abiflags}"
    for source in ordinary.rglob("*.c"):
        copy = folder / source.relative_to(ordinary)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(source, copy)


def build(work: Path, triple: str, compile_flags: list[str], link_flags: list[str]) -> list[Path]:
    """Build the package into ``work``/lib, and return its compiled modules."""
    library, temporary, log = work / "lib", work / "temp", work / "build.log"
    for folder in library, temporary:  # setup.py would keep what it has compiled with other flags
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
    copy_c_files(temporary)
    compiler = [str(ZIG / "zig"), "cc", "-target", triple, "-fno-sanitize=undefined"]  # zig's default at -O0
    environment = {
        **os.environ,
        "CC": shlex.join(compiler),
        "CFLAGS": shlex.join(["-DNDEBUG", "-fwrapv", *compile_flags]),
        # zig's runtime library takes 40 s to compile, and could hide a symbol that the target lacks.
        "LDSHARED": shlex.join([*compiler, "-shared", "-rtlib=none", *link_flags]),
        "ZIG_GLOBAL_CACHE_DIR": str(work / "zig"),
        "ZIG_LOCAL_CACHE_DIR": str(work / "zig"),
    }
    command = [sys.executable, "setup.py", "--quiet", "build", "--build-lib", library, "--build-temp", temporary]
    with log.open("w") as errors:
        built = subprocess.run(command, cwd=ROOT, env=environment, stderr=errors)
    modules = sorted(library.rglob("*.so"))
    if built.returncode != 0 or not modules:
        print(*log.read_text(errors="replace").splitlines()[-40:], sep="\n")
        sys.exit(f"the build failed; all of its output: {log}")
    print(f"compiled and linked {len(modules)} modules for {triple}")
    return modules


def main(target: str) -> None:
    work = WORK / target
    if target == "macos":
        modules = build(work, "aarch64-macos.11.0", python_headers(work / "include"), ["-undefined", "dynamic_lookup"])
        check_symbols(modules, mach_o_symbols, symbols_of_libsystem())
    elif target == "musl":
        modules = build(work, "x86_64-linux-musl", python_headers(work / "include"), [])
        check_symbols(modules, elf_symbols, symbols_of_musl())
    else:
        build(work, "native", ["-DZC_PORTABLE"], [])


if __name__ == "__main__":
    if sys.argv[1:] not in (["macos"], ["musl"], ["portable"]):
        sys.exit("usage: cross_compile.py macos|musl|portable")
    main(sys.argv[1])
