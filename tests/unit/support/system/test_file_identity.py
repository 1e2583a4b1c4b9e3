"""``file_id`` agrees with ``os.stat``, whichever system call it uses."""

import os

import pytest

from zmqcluster.support.system.file_identity import file_id


def test_identity_follows_links_and_changes_with_a_replacement(tmp_path):
    path, link, other = tmp_path / "caf\u00e9.db", tmp_path / "link.db", tmp_path / "other.db"
    link.symlink_to(path)
    assert file_id(path) is file_id(link) is None
    path.touch()
    first = (path.stat().st_dev, path.stat().st_ino)
    assert file_id(path) == file_id(os.fsencode(path)) == file_id(link) == first
    other.touch()
    other.replace(path)
    assert file_id(path) not in (None, first)


def test_any_other_error_is_raised(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(NotADirectoryError):
        file_id(tmp_path / "file" / "store.db")
