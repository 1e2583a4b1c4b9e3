"""Procfiles as people save them, their commands in a real shell, and the options that name their entries."""

import os
import shutil
import subprocess
import sys

import pytest

from zmqcluster.__main__ import main
from zmqcluster.errors import ConfigError
from zmqcluster.tools.launcher.procfile import read_procfile, search_path, shell_arguments

PLAIN = "web: python -m uvicorn shop:app\nwork-2: python work.py é\n"


@pytest.mark.parametrize(
    "content",
    [
        PLAIN.encode("utf-8-sig"),
        PLAIN.replace("\n", "\r\n").encode(),
        PLAIN.replace("\n", "\r").encode(),
        PLAIN.rstrip().encode(),
        PLAIN.replace(": ", ":").encode(),
        PLAIN.replace(": ", "\t:\u00a0").encode(),
        ("# a comment\n\n  " + PLAIN.replace("\n", " \n\t\n  # another: one\n")).encode(),
    ],
)
def test_spelling_does_not_change_the_entries(tmp_path, content):
    (tmp_path / "Procfile").write_bytes(content)
    entries = [("web", "python -m uvicorn shop:app"), ("work-2", "python work.py é")]
    assert list(read_procfile(tmp_path / "Procfile").items()) == entries


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"a: true\npython shop.py --app shop:app", "line 2: expected a name"),
        (b"a.b: true", "line 1: expected a name"),
        (b"a: true\n\na: false", "line 3: an earlier entry is also named a"),
        (b"a:  # later", "line 1: a has no command"),
        (b"a: python \\\n  a.py", "line 1: .* one line"),
        (b"a: true\nb: echo 'open", "line 2: the shell cannot read the command of b"),
        (PLAIN.encode("latin-1"), "line 2: this is not UTF-8"),
        (PLAIN.encode("utf-16"), "line 1: this is not UTF-8"),
        (b"a\0:\0 \0b\0", "line 1: this is not UTF-8"),
        (b"# nothing\n", "has no entry"),
    ],
)
def test_bad_file_is_refused_with_its_line(tmp_path, content, message):
    (tmp_path / "Procfile").write_bytes(content)
    with pytest.raises(ConfigError, match=message):
        read_procfile(tmp_path / "Procfile")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("wrok", "has no entry 'wrok'. Its entries are read, work"),
        ("--scale wrok=2", "has no entry 'wrok'"),
        ("--until wrok", "has no entry 'wrok'"),
        ("--scale work", "as in work=4"),
        ("--scale work=-1", "as in work=4"),
        ("read --scale work=2", "not among the entries to run"),
        ("--scale read=0 --until read", "not among the entries to run"),
        ("--scale read=0,work=0", "no program to run"),
        ("-f missing", "missing does not exist"),
        ("-f .", "cannot be read"),
    ],
)
def test_bad_option_starts_nothing(tmp_path, monkeypatch, capsys, arguments, message):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "Procfile").write_text("read: touch started\nwork: touch started\n", encoding="utf-8")
    assert main(["up", *arguments.split()]) == 2
    assert message in capsys.readouterr().err and not (tmp_path / "started").exists()


@pytest.mark.parametrize(
    ("command", "printed", "is_shell"),
    [
        ("python -c 'import sys; print(sys.prefix)'", sys.prefix, True),
        ("cd / && python -c 'import sys; print(sys.prefix)' | cat", sys.prefix, True),
        ("PATH=/nowhere; command -v python || echo none", "none", True),
        ("A=b printenv A", "b", False),
        ("source /dev/null && printf a &>/dev/stdout; echo '\\tb'", "a\tb", True),
        ("A='x; y' B=\"$PS\" printenv A B 2>&1  # a comment", "x; y\nwork.3", True),
        ('echo python "a|b" ${MISSING:-default}', "python a|b default", True),
        ("echo one; echo $(echo two)", "one\ntwo", True),
        ("for each in a b; do echo $each; done", "a\nb", True),
        ("exit 0", "", False),
        ("echo 'a | cat' \\| cat | tr a b || echo no  # | cat", "b | cbt | cbt", True),
        ('echo a | while read each; do echo "$(echo "$each|cat")"; done | A=b cat', "a|cat", True),
        ("case cat in ls|cat) echo found;; esac", "found", True),
    ],
)
def test_command_means_what_it_means_in_a_shell(tmp_path, command, printed, is_shell):
    arguments, stays = shell_arguments(command)
    output = subprocess.check_output(arguments, env={"PATH": search_path(str(tmp_path)), "PS": "work.3"}, text=True)
    assert (output.strip(), stays) == (printed, is_shell)


def test_python_is_the_launchers_also_without_a_virtual_environment(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "base_prefix", sys.prefix)
    assert os.path.samefile(shutil.which("python", path=search_path(str(tmp_path))), sys.executable)
