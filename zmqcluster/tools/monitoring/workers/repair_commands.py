"""The commands that the dashboard offers to copy, each with its label. Every word is quoted for a POSIX shell."""

from zmqcluster.durable.indexes.job_search import shown_status
from zmqcluster.durable.jobs.attempt import REUSED_KEY
from zmqcluster.durable.jobs.unstarted import Unstarted
from zmqcluster.durable.mail.letter import short_id
from zmqcluster.durable.once.once import SKIPPED_CALLS
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.store import Key
from zmqcluster.support.own_command import own_command
from zmqcluster.tools.monitoring.workers.waiting_mail import DELAYED, HELD, OVERDUE, QUEUED, known_start

Commands = list[list[str]]
REPAIRS = {"failed": "retry", "held": "accept"}
MAIL_FILTERS = {HELD: ["--status", "waiting"], OVERDUE: [], QUEUED: [], DELAYED: ["--status", "delayed"]}
SIGNALS_MAX = 5


def job_commands(key: Key, job: JobInfo) -> Commands:
    """``--cancel`` names the status, or a discard from an old page would cancel a job that somebody has retried.

    A signal is refused until its value is filled in: any default would approve or reject something.
    """
    status = shown_status(job.status)
    repair = REPAIRS.get(status)
    flags = [[repair, f"--{repair}"]] if repair else []
    if job.problem.startswith(REUSED_KEY):
        flags.append(["retry", "--retry"])
    flags += [["signal", f"--send={name}", "--value=JSON"] for name in job.signals[:SIGNALS_MAX]]
    flags.append(["discard" if status == "failed" else "cancel", "--status", status, "--cancel"])
    return [[label, _command("jobs", _names(key), "--id", job.id, *words)] for label, *words in flags]


def letter_commands(work: Unstarted) -> Commands:
    """The start of a job is cancelled as a job. Another letter must be parked before it can be dropped."""
    names = _names(work.key)
    if work.status == "cancelled":
        return []
    if work.key.kind == SKIPPED_CALLS:
        return [["drop", _command("mail", names, "--drop", short_id(work.letter))]]
    if known_start(work) is not None and work.status != "parked":
        return [["cancel", _command("jobs", names, "--id", work.job_id, "--cancel")]]
    actions = ["retry", "drop"] if work.status == "parked" else ["park"]
    return [[action, _command("mail", names, f"--{action}", short_id(work.letter))] for action in actions]


def limit_commands(name: str) -> Commands:
    flags = {"pause": "--set=running=0", "reset": "--reset=running"}
    return [[label, _command("limits", [name], flag)] for label, flag in flags.items()]


def commands_for_all(kind: str, status: str) -> Commands:
    """``status`` is a key of ``Survey.counts``: see surveys.py."""
    if status == "overdue":
        return [["list all jobs", _command("jobs", [kind])]]
    if status == "suspected":
        return [["list all", _command("jobs", [kind], "--status", "interrupted")]]
    if status in MAIL_FILTERS:
        return [["list all", _command("mail", [kind], *MAIL_FILTERS[status])]]
    listing = ["list all", _command("mail" if status == "parked" else "jobs", [kind], "--status", status)]
    if kind == SKIPPED_CALLS:
        return [listing, ["drop all", _command("mail", [kind], "--drop", "all")]]
    if status == "parked":
        return [listing, ["retry all", _command("mail", [kind], "--retry", "all")]]
    if (repair := REPAIRS.get(status)) is None:
        return [listing]
    return [listing, [f"{repair} all", _command("jobs", [kind], "--status", status, f"--{repair}")]]


def _names(key: Key) -> list[str]:
    """The id is enough if the key would pass for an option, or could control a terminal when it is pasted."""
    return [*key] if key.name.isprintable() and not key.name.startswith("-") else [key.kind]


def _command(command: str, names: list[str], *options: str) -> str:
    words = [*options, "--", *names] if names[0].startswith("-") else [*names, *options]
    return own_command(command, *words)
