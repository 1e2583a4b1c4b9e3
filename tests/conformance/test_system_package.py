"""Only ``zmqcluster/support/system`` holds code for particular systems, and each rule bites on a planted line."""

import re
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.support.repository.layers import sources

ROOT = Path(__file__).parents[2]
HOME = "zmqcluster/support/system/"
SYSTEM_MODULES = "os|socket|time|select|selectors|signal|fcntl|errno|mmap|resource"
SYSTEM_NAMES = [
    r"CLOCK_(MONOTONIC|BOOTTIME|UPTIME)\w*",
    r"(os|select)\.(memfd_create|eventfd|epoll|kqueue|pidfd_open|sched_\w+|O_PATH|O_TMPFILE|POLLRDHUP|f(data)?sync)",
    r"socket\.(TCP_INFO|TCP_KEEP\w+|TCP_USER_TIMEOUT|SO_PEERCRED|SO_BINDTODEVICE)",
    r"pthread_getcpuclockid|ru_maxrss|malloc_trim|MSG_NOSIGNAL|F_OFD_\w+|F_\w*SEAL\w*",
]
RULES = {
    "a test of the platform": r"\b(sys\.platform|os\.uname|platform\.(system|libc_ver))\b|from sys import .*platform",
    "a path that only some systems have": r"""["']/(proc|sys|dev/shm|dev/fd|run/user)\b""",
    "a probe of the system": rf"\b(has|get)attr\(({SYSTEM_MODULES}),",
    "a name that differs between systems": rf"\b({'|'.join(SYSTEM_NAMES)})\b",
    # Only the version of Python, its GIL and the order of bytes may be asked.
    "a condition on the system in C": r"^\s*#(if|ifdef|ifndef|elif) (?!PY_VERSION_HEX|Py_GIL_DISABLED|.*ENDIAN)",
    "a thread without our stack": r"\b(threading\.(Thread|Timer)|ThreadPoolExecutor|pthread_create|start_new_thread)\("
    r"|\(threading\.Thread\)|from threading import .*\bThread\b",
}


def findings(files: Mapping[str, str]) -> list[str]:
    return [
        f"{path}:{text.count(chr(10), 0, found.start()) + 1}: {rule}"
        for path, text in files.items()
        if not path.startswith(HOME)
        for rule, pattern in RULES.items()
        for found in re.finditer(pattern, text, re.MULTILINE)
    ]


@pytest.mark.always
def test_no_other_folder_depends_on_the_system() -> None:
    assert findings(sources(ROOT)) == []


PLANTED = [
    ('if sys.platform == "linux":', "a test of the platform"),
    ('Path(f"/proc/{pid}/stat")', "a path that only some systems have"),
    ('hasattr(socket, "SO_REUSEPORT")', "a probe of the system"),
    ('os.memfd_create("segment")', "a name that differs between systems"),
    ("clock_gettime(CLOCK_MONOTONIC, &now)", "a name that differs between systems"),
    ("    #ifdef __APPLE__", "a condition on the system in C"),
    ("threading.Thread(target=run).start()", "a thread without our stack"),
]


@pytest.mark.parametrize(("line", "rule"), PLANTED)
def test_rule_bites_on_a_planted_line_outside_of_the_package(line: str, rule: str) -> None:
    assert findings({"zmqcluster/runtime/node.py": f"import os\n{line}\n"}) == [f"zmqcluster/runtime/node.py:2: {rule}"]
    assert findings({f"{HOME}clocks.py": line}) == []
