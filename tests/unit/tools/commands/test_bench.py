"""What ``bench`` decides before it starts a program."""

import signal
from pathlib import Path

import pytest

from zmqcluster.__main__ import main
from zmqcluster.support.system import busy_host
from zmqcluster.tools.bench import measurement

TEXT = '{\r\n  "city": "Kraków"\r\n}\r\n'


@pytest.fixture(autouse=True)
def roles(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list:
    """The measurements that the command has asked for."""

    def measure(role, *_):
        asked.append(role)
        return measurement.BenchFigures(1, 1.0, 1.0, 1.0, 1.0)

    asked = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(measurement, "measure", measure)
    monkeypatch.setattr(busy_host, "SAMPLE_S", 0)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    return asked


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_value_is_read_as_editors_and_powershell_save_it(encoding: str, roles: list) -> None:
    Path("order.json").write_bytes(TEXT.encode(encoding))
    assert main(["bench", "request", "--value", "order.json"]) == 0
    assert [role.message() for role in roles] == [{"city": "Kraków"}] * 2


@pytest.mark.parametrize(
    "content",
    [b"", b"{}\n{}", b"NaN", TEXT.encode("latin-1"), b"1" * 30, b'"\\ud800"', b"[" * 2000 + b"]" * 2000],
    ids=["empty", "two_values", "nan", "latin_1", "huge_number", "surrogate", "deep"],
)
def test_file_that_cannot_be_sent_is_named(content: bytes, roles: list, capsys) -> None:
    Path("order.json").write_bytes(content)
    assert (main(["bench", "--value", "order.json"]), roles) == (2, [])
    assert "--value order.json" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("--value absent.json", "No such file"),
        ("publish --callers 2", "bench request --callers"),
        ("--store jobs.db", "bench queue --store"),
        ("request --size 1000000 --callers 100", "more than 32 MiB"),
        ("publish queue --store absent/jobs.db", "cannot create a temporary store"),
        ("queue --store copies", "memory of running nodes"),
        ("queue --store jobs.db --listen 127.0.0.1", "cannot share a SQLite file"),
        ("--listen 127.0.0.1:http", "the port is a number"),
        ("--connect 127.0.0.1 --size 0", "--connect takes only --store"),
    ],
)
def test_wrong_options_are_refused_before_any_measurement(arguments: str, error: str, roles: list, capsys) -> None:
    assert (main(["bench", *arguments.split()]), roles) == (2, [])
    assert error in capsys.readouterr().err


@pytest.mark.parametrize(("used_ticks", "is_busy"), [(10, False), (60, True)])
def test_host_is_busy_by_its_use_during_the_sample(used_ticks: int, is_busy: bool, monkeypatch, capsys) -> None:
    times = Path("stat")
    times.write_text("cpu 9000 0 0 1000 0 0 0 0 0 0\n")
    later = f"cpu {9000 + used_ticks} 0 0 {1100 - used_ticks} 0 0 0 0 0 0\n"
    monkeypatch.setattr(busy_host, "CPU_TIMES", times)
    monkeypatch.setattr(busy_host.time, "sleep", lambda _: times.write_text(later))
    assert main(["bench", "publish"]) == 0
    assert ("the host is busy: other programs use 60%" in capsys.readouterr().err) == is_busy
