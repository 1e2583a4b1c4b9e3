"""The recipes of docs/bus/stored-queues-recipes.md, with the real frameworks."""

from pathlib import Path

import pytest

from tests.cluster.examples.test_documented_programs import saved, terminal

pytestmark = pytest.mark.cluster

DJANGO = """
import contextlib, django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

settings.configure(
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "queues.db"}},  # which the queue shares
)
django.setup()
call_command("migrate", verbosity=0)
import accounts

with contextlib.suppress(ValueError), transaction.atomic():
    accounts.sign_up("rolled back")
    raise ValueError
with transaction.atomic():
    accounts.sign_up("amina")
accounts.sign_up("bilal")
accounts.run_consumer()
"""
SQLALCHEMY = """
import contextlib
from orders import bus, place_order, text, transaction

with transaction() as session:
    session.execute(text("CREATE TABLE orders (item)"))
with contextlib.suppress(ValueError), transaction() as session:
    place_order(session, "rolled back")
    raise ValueError
with transaction() as session:
    place_order(session, "tea")
with transaction() as session:
    print(*session.scalars(text("SELECT item FROM orders")))
bus.consume("orders.new", lambda message: print("ordered", message.value), queue="q")
bus.wait()
"""
FLASK = """
import sys
from flask.cli import main
from mail import app

app.teardown_appcontext(lambda _: print("teardown"))
print(app.test_client().post("/invite/amina@example.com").status_code)
sys.argv[1:] = ["--app", "mail", "consume"]
main()
"""


@pytest.mark.parametrize(
    ("library", "program", "expected"),
    [
        ("django", DJANGO, ["welcome, amina", "welcome, bilal"]),
        ("sqlalchemy", SQLALCHEMY, ["tea", "ordered tea"]),
        ("flask", FLASK, ["teardown", "202", "from shop@example.com to amina@example.com", "teardown"]),
    ],
    ids=["django", "sqlalchemy", "flask"],
)
def test_recipe_handles_exactly_the_committed_work(tmp_path: Path, library: str, program: str, expected: list[str]):
    pytest.importorskip(library)
    saved("bus/stored-queues-recipes.md", *[tmp_path / name for name in ("accounts.py", "orders.py", "mail.py")])
    (tmp_path / "main.py").write_text(program)
    with terminal(tmp_path / "main.py") as running:
        assert [running.stdout.readline().strip() for _ in expected] == expected
