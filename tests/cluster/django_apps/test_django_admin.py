"""An operator's day in the project of docs/integrations/django.md: the admin in Chromium, the commands, and runnode."""

import re
from pathlib import Path
from typing import Any

import pytest

from tests.support.django_apps.django_project import ROOT, tutorial_project
from tests.support.node_process import free_port
from tests.support.web.browser import chromium, expect, open_page

pytestmark = pytest.mark.cluster

MARKUP = "<img src=x onerror=alert(1)>"
SET_UP = f"""
from datetime import timedelta
from django.core.management import call_command
from django.utils import timezone

call_command("migrate", verbosity=0)
User.objects.create_superuser("root", password="of tests")
for user_id in (2, 2, 3, {MARKUP!r}):
    welcome.enqueue(user_id)
welcome.using(run_after=timezone.now() + timedelta(days=1)).enqueue(1)
"""
COMMANDS = """
from django.core.management import call_command

User.objects.create(username="bob")  # the user 3
for command in {commands}:
    call_command(*command.split())
"""
SETTINGS = """
del TASKS["default"]["OPTIONS"]["STORE"]
TASKS["default"]["OPTIONS"]["CLIENT"] = "shop.workers.cluster"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
"""


def await_rows(page: Any, status: str, count: int) -> None:
    """Search until the list has this many tasks with the status."""
    for _ in range(90):
        page.get_by_label("Status", exact=True).select_option(status)
        with page.expect_navigation():
            page.get_by_role("button", name="Search").click()
        if page.get_by_role("cell", name=status, exact=True).count() == count:
            return
        page.wait_for_timeout(500)
    raise AssertionError(page.inner_text("body"))


@pytest.mark.parametrize("server", [pytest.param("runserver", marks=pytest.mark.always), "uvicorn"])
def test_operator_finds_retries_and_cancels(tmp_path: Path, capfd: pytest.CaptureFixture[str], server: str) -> None:
    name = f"django@127.0.0.1:{free_port()}"
    with tutorial_project(tmp_path, has_cookie=True) as project, chromium() as browser:
        workers = tmp_path / "shop/workers.py"
        workers.write_text(workers.read_text().replace("store=", f"topologies=[zc.Static([{name!r}])], store="))
        project.append("settings.py", SETTINGS)
        project.shell(SET_UP)
        project.serve(server)
        opened = open_page(browser, f"{project.address}/admin/")
        page = opened.page
        page.get_by_label("Username").fill("root")
        page.get_by_label("Password").fill("of tests")
        page.get_by_role("button", name="Log in").click()
        page.get_by_role("link", name="Tasks").click()
        expect(page.get_by_text("reaches no node")).to_be_visible()
        await_rows(page, "READY", 5)

        project.start("manage.py", "runnode", name)
        await_rows(page, "FAILED", 4)
        page.get_by_role("row").filter(has_text=MARKUP).get_by_role("link").first.click()
        expect(page.locator("pre")).to_contain_text(MARKUP)
        assert not any(address.endswith("/x") for address in opened.requests)

        project.get("/join/ada")  # the user 2
        page.get_by_role("link", name="shop.tasks.welcome").click()
        page.get_by_role("row").last.get_by_role("checkbox").check()
        page.get_by_role("button", name="Retry selected").click()
        expect(page.get_by_text("1 task will be retried")).to_be_visible()
        await_rows(page, "SUCCESSFUL", 2)
        page.get_by_role("button", name="Retry all failed").click()
        page.get_by_role("button", name="Yes, retry them all").click()
        await_rows(page, "SUCCESSFUL", 3)
        await_rows(page, "FAILED", 2)

        manual = (ROOT / "docs/integrations/django.md").read_text(encoding="utf-8").partition("## Commands")[2]
        commands = re.findall(r"^\$ python manage.py (?!zmqcluster dashboard)([^#\n]+)", manual, re.MULTILINE)
        assert "shop.tasks.welcome" in project.shell(COMMANDS.format(commands=commands))
        await_rows(page, "SUCCESSFUL", 4)
        page.get_by_role("button", name="Cancel all unfinished").click()
        page.get_by_role("button", name="Yes, cancel them all").click()
        await_rows(page, "FAILED", 2)
        # There is no icon, and uvicorn serves no static files.
        assert [error for error in opened.errors if "404" not in error and "/static/" not in error] == []

        # With another run directory the command is as on another host, where only the topology finds the node.
        assert name in project.manage("zmqcluster", "ls", "--run-dir", str(tmp_path / "other"))
        said = ""
        for _ in range(300):
            said += capfd.readouterr().err
            if warning := re.search(r"no node of this cluster runs (.*), which .* --app (\S+)", said):
                break
            page.wait_for_timeout(150)
        assert warning.groups() == ("the workers 'teams'", "shop.workers:cluster")
