"""One name means one thing: no two classes of the package have the same name, so a search finds only one."""

import re
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.support.repository.layers import sources

ROOT = Path(__file__).parents[2]
CLASS = re.compile(r"^(?:cdef )?class ([A-Z]\w*)", re.MULTILINE)
# The names that are not ours to choose, each with the files that may repeat it.
EXCEPTIONS = {
    "Command": "zmqcluster/django/management/commands/",  # Django requires this name
    "Event": "zmqcluster/tools/monitoring/recent_events.py",  # zc.inspect.Event and zc.sys.Event are both released
    "Task": "zmqcluster/django/models.py",  # the model's name is in users' permissions and in the admin's URLs
    "Worker": "zmqcluster/demo/partition/",  # three versions of one program
}


def repeated_names(files: Mapping[str, str]) -> dict[str, list[str]]:
    paths_by_name = defaultdict(list)
    for path, text in files.items():
        if path.endswith((".pxd", ".pyi")):  # these declare classes that are defined elsewhere
            continue
        for name in set(CLASS.findall(text)):
            is_exception = name in EXCEPTIONS and path.startswith(EXCEPTIONS[name])
            if not is_exception:
                paths_by_name[name].append(path)
    return {name: paths for name, paths in paths_by_name.items() if len(paths) > 1}


@pytest.mark.always
def test_no_two_classes_have_one_name() -> None:
    assert repeated_names(sources(ROOT)) == {}


def test_rule_bites_on_planted_class() -> None:
    files = {"zmqcluster/bus/peers.py": "class Link:\n", "zmqcluster/native/links.pxi": "cdef class Link(Base):\n"}
    assert repeated_names(files) == {"Link": list(files)}
