"""The CPU quota of a process, as its control groups show it."""

import pytest

from zmqcluster.support.system import processes

VERSION_1 = "4:memory:/other\n2:cpu,cpuacct:/pods/web\n"
VERSION_2 = "0::/pods/web\n"


@pytest.mark.parametrize(
    ("own_groups", "files", "has_quota"),
    [
        (None, {}, False),
        (VERSION_2, {}, False),
        (VERSION_2, {"pods/web/cpu.max": "max 100000"}, False),
        (VERSION_2, {"pods/web/cpu.max": "50000 100000"}, True),
        (VERSION_2, {"pods/web/cpu.max": "400000 100000"}, False),
        (VERSION_2, {"pods/web/cpu.max": "max 100000", "pods/cpu.max": "200000 100000"}, True),
        ("0::/\n", {"cpu.max": "200000 100000"}, True),
        (VERSION_1, {"cpu/pods/web/cpu.cfs_quota_us": "-1", "cpu/pods/web/cpu.cfs_period_us": "100000"}, False),
        (VERSION_1, {"cpu/cpu.cfs_quota_us": "50000", "cpu/cpu.cfs_period_us": "100000"}, True),
        (VERSION_1, {"cpu/other/cpu.cfs_quota_us": "50000", "cpu/other/cpu.cfs_period_us": "100000"}, False),
    ],
)
def test_quota_counts_if_it_is_less_than_the_cores(tmp_path, monkeypatch, own_groups, files, has_quota):
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    if own_groups is not None:
        (tmp_path / "own").write_text(own_groups)
    monkeypatch.setattr(processes, "OWN_CGROUPS", tmp_path / "own")
    monkeypatch.setattr(processes, "CGROUP_MOUNT", tmp_path)
    monkeypatch.setattr(processes, "usable_cores_count", lambda: 4)
    assert processes.has_cpu_quota.__wrapped__() == has_quota
