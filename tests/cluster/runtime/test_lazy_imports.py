"""A program behaves with ``lazy import`` as it does with ``import``, also after a restart."""

import subprocess
import sys
from textwrap import dedent

import pytest

MODELS = """
    from dataclasses import dataclass
    import zmqcluster as zc

    @dataclass
    class Item:
        name: str

    @zc.message
    @dataclass
    class Receipt:
        total: int

    @zc.message(tag="refund")
    @dataclass
    class Refund:
        total: int

    @zc.remote
    def double(number):
        return 2 * number

    class Declined(Exception):
        pass
"""


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a program beside ``models.py`` and ``shop.py``, and returns the printed words."""
    (tmp_path / "models.py").write_text(dedent(MODELS))
    (tmp_path / "shop.py").write_text("from models import Declined, Item\n")

    def run(source, *arguments):
        (tmp_path / "app.py").write_text("import asyncio, os, sys\nimport zmqcluster as zc\n" + dedent(source))
        command = [sys.executable, "app.py", *arguments]
        ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
        assert ended.returncode == 0, ended.stderr
        return ended.stdout.split()

    return run


@pytest.mark.parametrize(("module", "hint"), [("models", '"list[Item]"'), ("shop", "list")], ids=["text", "undeclared"])
def test_restarted_worker_reads_a_lazily_imported_class(run, module, hint):
    source = f"""
        lazy from {module} import Item

        class Cart(zc.GenServer, durable="carts"):
            items: {hint} = []

            @zc.call
            def add(self) -> int:
                self.items.append(Item("tea"))
                return sum(type(each) is Item for each in self.items)

        async def main():
            async with zc.running([carts := zc.Workers(Cart)], store="shop.db"):
                print(await carts["a"].add())

        asyncio.run(main())
    """
    assert run(source) + run(source) == ["1", "2"]


def test_resumed_job_catches_an_exception_that_a_lazy_module_imports(run):
    source = """
        lazy import shop

        async def charge():
            raise shop.Declined

        async def notify(branch):
            print(branch, flush=True)
            if sys.argv[1] == "first":
                os._exit(0)

        class Order(zc.GenServer, durable="orders"):
            job_id: str = ""

            @zc.call
            def place(self) -> str:
                self.job_id = self.job_id or self.checkout.start()
                return self.job_id

            @zc.job
            async def checkout(order):
                try:
                    await zc.step("charge", charge)
                except shop.Declined:
                    await zc.step("declined", notify, "declined")
                except Exception:
                    await zc.step("other", notify, "other")

        async def main():
            async with zc.running([orders := zc.Workers(Order)], store="shop.db"):
                await orders["a"].checkout.result(await orders["a"].place())

        asyncio.run(main())
    """
    assert run(source, "first") + run(source, "second") == ["declined", "declined"]


@pytest.mark.parametrize("name", ["Receipt", "Refund"])
def test_message_arrives_before_the_first_use_of_its_class(run, name):
    (payload,) = run(f"import models; print(zc.encode(models.{name}(5)).hex())")
    assert run(f"lazy import models; print(zc.decode(bytes.fromhex({payload!r})))") == [f"{name}(total=5)"]


def test_data_imports_no_module_that_the_program_does_not_name(run):
    (payload,) = run("import models; print(zc.encode(models.Receipt(5)).hex())")
    source = f"""
        try:
            zc.decode(bytes.fromhex({payload!r}))
        except zc.DecodeError:
            print("models" in sys.modules)
    """
    assert run(source) == ["False"]


def test_remote_function_is_found_before_its_first_use(run):
    source = """
        lazy import models

        async def main():
            print(await zc.erpc.call(zc.node().name, "models:double", 4))

        zc.run(main)
    """
    assert run(source) == ["8"]


def test_service_converts_to_a_lazily_imported_class_and_ignores_a_missing_one(run):
    source = """
        lazy from models import Item
        lazy from not_installed import Frame

        def describe(item: "Item", frame: "Frame | None" = None):
            return type(item).__name__

        def count(items: list[Item], frame: Frame | None = None):
            return type(items[0]).__name__

        with zc.Bus("lazy") as bus:
            function = globals()[sys.argv[1]]
            bus.serve("ask", function)
            print(bus.request("ask", {"name": "tea"} if function is describe else [{"name": "tea"}]))
    """
    assert run(source, "describe") + run(source, "count") == ["Item", "Item"]


def test_release_of_jobs_covers_a_module_before_and_after_its_first_use(run, tmp_path):
    source = """
        from zmqcluster.durable.jobs.fingerprints import running_release
        lazy import models

        if sys.argv[1:]:
            models.Item
            import zmqcluster.values.parsers  # has lazy imports of its own
        print(running_release().digest)
    """
    before = run(source)
    assert run(source, "used") == before
    (tmp_path / "models.py").write_text("")
    assert run(source) != before


@pytest.mark.parametrize(
    ("condition", "is_refused"),
    [
        ("imported.startswith('shop')", True),
        ("imported.startswith('zmqcluster')", True),
        ("importer.startswith('zmqcluster')", False),
    ],
)
def test_filter_that_makes_the_imports_of_the_package_eager_is_named(condition, is_refused):
    source = f"import sys; sys.set_lazy_imports_filter(lambda importer, imported, _: {condition}); import zmqcluster"
    command = [sys.executable, "-X", "lazy_imports=normal", "-c", source]  # else this import is itself lazy
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (ended.returncode != 0) == ("needs its own lazy imports" in ended.stderr) == is_refused
