"""Failed, waiting, retrying and held jobs that release 0.3 has saved continue in each later one.

Never change the export. ``fill`` has made its state, in virtual time.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.running import run
from zmqcluster.__main__ import main as command
from zmqcluster.tools.commands.workers.export_file import check_unedited

EXPORT = Path(__file__).with_name("saved_formats") / "format_2_repaired_jobs.jsonl"
INFO_0_2 = "c7230b99ab64757261626c652e6a6f62a161a3706179a772756e6e696e670102c0a0c7010190"
SIZES = {"inline": 0, "rows": 500}
RELEASE, SUBJECT = ["new"], ["welcome"]


async def release(*_: object) -> str:
    return RELEASE[-1]


async def charge() -> int:
    if RELEASE[-1] == "old":
        raise ConnectionError("declined")
    return zc.current_job().retry


class Claim(zc.GenServer, durable="saved claims"):
    ids: dict[str, str] = {}
    failures: list[zc.JobInfo] = []

    @zc.call
    def begin(self, sort: str, size_bytes: int) -> None:
        self.ids[sort] = self.settle.start(sort, bytes(size_bytes))

    @zc.call
    def read(self) -> tuple[dict[str, str], list[zc.JobInfo]]:
        return self.ids, self.failures

    def handle_job_ended(self, job: zc.JobInfo) -> None:
        self.failures.append(job)

    @zc.job
    async def settle(claim: Claim, sort: str, _: bytes) -> list[object]:
        first = await zc.step("first", release, sort == "held" and SUBJECT[-1])
        if sort == "held":
            await zc.sleep("pause", 70)
        if sort != "suspended":
            return [first, await zc.step("charge", charge, retries=99 * (sort == "retrying"))]
        with suppress(TimeoutError):
            return [await asyncio.wait_for(zc.step("slow", asyncio.sleep, 9 * (RELEASE[-1] == "old")), 1)]
        return [first, await zc.wait("late"), await zc.wait("early")]


claims = zc.Workers(Claim)


async def fill() -> None:
    RELEASE.append("old")
    SUBJECT.append("hello")
    await zc.Supervisor.start_link([claims])
    for key, size_bytes in SIZES.items():
        for sort in ("failed", "suspended", "retrying", "held"):
            await claims[key].begin(sort, size_bytes)
        await claims[key].settle.signal("early", 1)
    await asyncio.sleep(1)
    SUBJECT.pop()
    await asyncio.sleep(100)


@pytest.mark.parametrize("key", SIZES)
@pytest.mark.always
def test_frozen_jobs_continue(key: str, tmp_path: Path) -> None:
    async def repair() -> list[object]:
        await zc.Supervisor.start_link([claims])
        settle, (ids, (failure,)) = claims[key].settle, await claims[key].read()
        await asyncio.sleep(1)
        assert (failure.step, failure.error) == ("charge", "declined")
        assert [job.status for job in await settle.list()] == ["suspended", "retrying", "waiting"]
        assert all([await settle.retry(failure.id), await settle.signal("late", 2), await settle.accept()])
        return [await settle.result(each, timeout_s=500) for each in ids.values()]

    store = str(tmp_path / "state.db")
    assert command(["states", "--import", str(EXPORT), "--store", store]) == 0
    assert run(repair, store=store) == [["old", 0], ["old", 2, 1], ["old", 7], ["old", 0]]


def test_a_job_info_has_the_bytes_of_0_2_and_keeps_its_later_fields() -> None:
    job = zc.JobInfo("a", "pay", "running", 1, 2)
    assert (zc.encode(job).hex(), zc.decode(bytes.fromhex(INFO_0_2))) == (INFO_0_2, job)
    failed = replace(job, signals=("paid",), tries=3, earlier_errors=((1, "KeyError", "é"),))
    assert zc.decode(zc.encode(failed)) == failed


def test_a_job_info_as_0_2_exports_it_is_no_edit() -> None:
    job = zc.JobInfo("a", "pay", "running", 1, 2)
    text = "JobInfo(id='a', name='pay', status='running', attempt=1, started_ms=2, wake_ms=None, problem='', steps=())"
    check_unedited("row", text, job, "")
    for other in (replace(job, attempt=2), replace(job, tries=1)):
        with pytest.raises(ValueError, match="was edited"):
            check_unedited("row", text, other, "")
