"""``HostsFile`` reads node names as people and editors save them, and reads them again."""

import asyncio
import logging
from pathlib import Path

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.hosts_file import HostsFile

A, B = "shop@10.0.0.5", "shop@db7:7200"
TEXT = f"# the shop\n\n{A}\n  {B}   # the new one, b\u00fcro\n"


@pytest.mark.parametrize(
    "content",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        f"{A}, {B}".encode(),
        f'"{A}";\n"{B}";'.encode(),
    ],
    ids=["utf-8", "with BOM", "CRLF", "CR", "commas", "quotes"],
)
def test_file_saved_in_any_way_then_the_same_names(content: bytes, tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    path.write_bytes(content)
    assert asyncio.run(HostsFile(path).find()) == [A, B]


def test_file_that_is_not_utf_8_then_the_error_has_the_cure(tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    path.write_text(TEXT, "utf-16")
    with pytest.raises(ConfigError, match="save it as UTF-8"):
        asyncio.run(HostsFile(path).find())


def test_changed_file_then_read_again(tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    topology = HostsFile(str(path))
    with pytest.raises(FileNotFoundError):
        asyncio.run(topology.find())
    for text, names in [(A, [A]), (f"{A}\n{B}", [A, B]), ("", [])]:
        path.write_text(text)
        assert asyncio.run(topology.find()) == names


def test_line_that_is_no_name_then_logged_once_with_its_number_and_the_others_count(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "hosts"
    path.write_text(f"{A}\nshop\n{B}\n")
    topology = HostsFile(path)
    with caplog.at_level(logging.WARNING):
        assert [asyncio.run(topology.find()) for _ in range(2)] == [[A, B]] * 2
    assert [record.getMessage() for record in caplog.records] == [
        f"{path}:2: node name 'shop' lacks '@host': write it like 'orders@10.0.0.7:7101'"
    ]
