"""Errors of refused calls: a caller gets the same one wherever the server runs."""

import asyncio
import errno
import json
import pickle
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest
from starlette.exceptions import HTTPException

import zmqcluster as zc
from zmqcluster._core import failure_code, failure_error
from zmqcluster.native.error_copies import CallWithdrawn, NoRoom
from zmqcluster.runtime.remote.service import remote_error, restored
from zmqcluster.testing import Simulation


class InsufficientFunds(Exception):
    """Its ``__init__`` takes other arguments than it passes on."""

    built_count = 0

    def __init__(self, missing: Decimal, *, currency: str) -> None:
        super().__init__(f"{missing} {currency} are missing")
        InsufficientFunds.built_count += 1
        self.missing, self.currency = missing, currency


class Overdrawn(InsufficientFunds):
    """Declared by its base."""


@dataclass
class Auditor:
    """Declared by the field that has it."""

    name: str


@dataclass(frozen=True)
class Frozen(Exception):
    kind: str
    days: int = 0
    by: Auditor | None = None


@dataclass(slots=True)
class Slotted(LookupError):
    key: str


class Undeclared(ZeroDivisionError):
    pass


class Unrelated(Exception):
    pass


DECLARED: dict[str, Callable[[], Exception]] = {
    "init": lambda: InsufficientFunds(Decimal("1.50"), currency="EUR"),
    "subclass": lambda: Overdrawn(Decimal(2), currency="AED"),
    "frozen": lambda: Frozen(kind="audit", days=3, by=Auditor("eve")),
    "slots": lambda: Slotted("ada"),
    "starlette": lambda: HTTPException(402, "pay first", headers={"Retry-After": "1"}),
    "builtin": lambda: PermissionError(errno.EACCES, "closed", "vault.txt"),
}
BUILTINS: dict[str, Callable[[], Exception]] = {
    "value": lambda: ValueError("insufficient funds", 5),
    "key": lambda: KeyError("ada"),
    "file": lambda: FileNotFoundError(errno.ENOENT, "gone", "ledger.txt"),
    "unicode": lambda: UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"),
    "timeout": lambda: TimeoutError(),
}
OTHERS: dict[str, Callable[[], Exception]] = {
    "undeclared": lambda: Undeclared("no"),
    "unrelated": lambda: Unrelated("no"),
    "stop": lambda: StopIteration(5),
}
ERRORS = DECLARED | BUILTINS | OTHERS
RAISES = (InsufficientFunds, Frozen, Slotted, HTTPException, PermissionError)


class Account(zc.GenServer, durable="refusing accounts"):
    roll_back_refusals = False
    tries: int = 0

    @zc.call(raises=RAISES)
    def plain(self, name: str) -> None:
        self.tries += 1
        raise ERRORS[name]()

    @zc.call(raises=RAISES)
    async def later(self, name: str) -> None:
        await asyncio.sleep(0.001)
        raise ERRORS[name]()

    @zc.call
    def refuse(self, name: str) -> None:
        raise zc.Refusal(ERRORS[name]())

    @zc.call
    async def pass_on(self, other: zc.Pid, name: str) -> None:
        try:
            await Account.at(other).refuse(name)
        except ValueError as error:
            raise zc.Refusal(error) from None

    @zc.call
    def tries_count(self) -> int:
        return self.tries


accounts = zc.Workers(Account)


async def program() -> None:
    await zc.Supervisor.start_link([accounts])
    await zc.forever()


@pytest.fixture(scope="module")
def two() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name, program)
        simulation.run_ms(1_000)
        yield simulation


async def error_of(call: Callable[[], Any]) -> Any:
    with pytest.raises(Exception) as caught:
        await call()
    return caught.value


def here_and_there(two: Simulation, call: Callable[[Account], Any], key: str = "ada") -> list[Any]:
    """Return the errors of the call on the node of the worker, and on the other one."""
    two.run_on("a", lambda: accounts.start(key))
    home = two.run_on("a", lambda: accounts.names.wait_for(key)).node
    names = sorted(two.names, key=lambda name: two.full_name(name) != home)
    return [two.run_on(name, lambda: error_of(lambda: call(accounts[key]))) for name in names]


FORMS: dict[str, Callable[[Account, str], Any]] = {
    "plain": lambda account, name: account.plain(name),
    "async": lambda account, name: account.later(name),
    "plain once": lambda account, name: account.plain.once(f"plain {name}")(name),
    "async once": lambda account, name: account.later.once(f"async {name}")(name),
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("name", DECLARED)
def test_declared_error_arrives_with_its_class_and_fields(two: Simulation, name: str, form: str) -> None:
    raised = ERRORS[name]()
    for error in here_and_there(two, lambda account: FORMS[form](account, name)):
        assert (type(error), error.args, vars(error)) == (type(raised), raised.args, vars(raised))
        assert (str(error), repr(error)) == (str(raised), repr(raised))


def test_copy_is_built_without_the_init_of_its_class(two: Simulation) -> None:
    before = InsufficientFunds.built_count
    here_and_there(two, lambda account: account.plain("init"))
    assert InsufficientFunds.built_count == before + 2


def test_declared_error_keeps_the_worker_and_what_the_method_changed(two: Simulation) -> None:
    here_and_there(two, lambda account: account.plain("init"), "bob")
    pid = two.run_on("a", lambda: accounts.names.whereis("bob"))
    two.run_on("a", lambda: zc.exit(pid, zc.Kill()))
    two.run_ms(100)
    assert two.run_on("a", lambda: accounts["bob"].tries_count()) == 2


@pytest.mark.parametrize("form", FORMS)
def test_error_that_the_method_does_not_declare_is_a_crash(two: Simulation, form: str) -> None:
    error = two.run_on("a", lambda: error_of(lambda: FORMS[form](accounts[form], "value")))
    assert isinstance(error, zc.ServerExited) and error.reason.kind == "ValueError"


@pytest.mark.parametrize("method", ["plain", "later", "refuse"])
def test_arguments_that_do_not_fit_are_a_type_error_everywhere(two: Simulation, method: str) -> None:
    for error in here_and_there(two, lambda account: getattr(account, method)()):
        assert isinstance(error, TypeError) and "missing 1 required" in str(error)


@pytest.mark.parametrize("name", [*BUILTINS, "init", "slots", "starlette"])
def test_refusal_has_its_class_everywhere_and_is_call_refused_from_another_node(two: Simulation, name: str) -> None:
    raised = ERRORS[name]()
    local, remote = here_and_there(two, lambda account: account.refuse(name))
    for error in (local, remote, pickle.loads(pickle.dumps(remote))):
        assert isinstance(error, type(raised)) and (error.args, str(error)) == (raised.args, str(raised))
        assert vars(error).items() >= vars(raised).items()
    assert isinstance(remote, zc.CallRefused) and (remote.kind, remote.text) == (type(raised).__name__, str(raised))


def test_refusal_that_is_passed_on_keeps_its_class(two: Simulation) -> None:
    other = two.run_on("b", lambda: Account.start(name="other")).pid
    front = two.run_on("a", lambda: Account.start(name="front"))
    error = two.run_on("b", lambda: error_of(lambda: front.pass_on(other, "value")))
    assert isinstance(error, ValueError) and error.args == ("insufficient funds", 5)
    assert isinstance(error, zc.CallRefused) and error.kind == "ValueError"


def test_undeclared_class_is_not_built_and_the_error_says_how_to_declare_it(two: Simulation) -> None:
    local, remote = here_and_there(two, lambda account: account.refuse("undeclared"))
    assert type(local) is Undeclared
    assert isinstance(remote, ZeroDivisionError) and not isinstance(remote, Undeclared)
    assert isinstance(remote, zc.CallRefused) and (remote.kind, remote.text) == ("Undeclared", "no")
    assert "@zc.call(raises=Undeclared)" in remote.__notes__[-1]
    assert type(here_and_there(two, lambda account: account.refuse("unrelated"))[1]) is zc.CallRefused


def test_stop_iteration_is_never_taken_for_a_reply(two: Simulation) -> None:
    assert all(isinstance(each, RuntimeError) for each in here_and_there(two, lambda account: account.refuse("stop")))


async def test_node_fixture_shows_what_another_node_gets(node: zc.Node) -> None:
    account = await Account.start_link(name="ada")
    assert type(await error_of(lambda: account.refuse("unrelated"))) is zc.CallRefused
    assert await error_of(lambda: account.plain("frozen")) == Frozen("audit", 3, Auditor("eve"))


def copy_of(error: Exception, change: Callable[[list[Any]], object] = len) -> Any:
    code, detail = failure_code(error, True, True)
    change(fields := list(detail))
    return failure_error(code, tuple(fields), "bank")


def test_field_that_cannot_be_sent_costs_no_other_and_is_named() -> None:
    error = copy_of(InsufficientFunds(json, currency="EUR"))  # type: ignore[arg-type]
    assert (type(error), error.missing, error.currency) == (InsufficientFunds, None, "EUR")
    assert error.__notes__ == ["Its missing is None in this copy: a value of the type module cannot be sent"]


def test_class_that_only_the_caller_declares_arrives_with_its_fields() -> None:
    class Late(Exception):
        days: int

    raised = Late()
    raised.days = 3
    failure = failure_code(raised, True)
    assert type(failure_error(*failure, "bank")) is zc.CallRefused
    zc.call(raises=Late)(Account.refuse.function)
    error = failure_error(*failure, "bank")
    assert isinstance(error, Late) and error.days == 3


def test_remote_function_that_was_refused_has_call_refused_as_its_error() -> None:
    error = restored(remote_error("b", "pay", failure_error("refused", ("KeyError", "no"), "bank"))).error
    assert (type(error), error.args) == (zc.CallRefused, ("bank", "KeyError", "no"))


def test_subclass_of_a_later_release_arrives_as_its_declared_base() -> None:
    def rename(fields: list[Any]) -> None:
        fields[0], fields[1] = ("bank:Seized", *fields[0]), "Seized"
        fields.append("a field of a later release")

    error = copy_of(DECLARED["init"](), rename)
    assert isinstance(error, InsufficientFunds) and error.currency == "EUR"
    assert isinstance(error, zc.CallRefused) and error.kind == "Seized"


@pytest.mark.parametrize("name", ["SystemExit", "KeyboardInterrupt", "StopIteration", "print", "ExceptionGroup"])
def test_only_builtin_exceptions_that_can_be_built_are(name: str) -> None:
    assert type(failure_error("refused", (name, "text"), "bank")) is zc.CallRefused
    assert type(failure_error("raised", ((f"builtins:{name}",), name, "text", (), {}, True), "bank")) is zc.CallRefused


def test_error_that_arrives_as_kind_and_text_keeps_its_builtin_class() -> None:
    error = failure_error("refused", ("KeyError", "'ada'"), "bank")
    assert isinstance(error, KeyError) and isinstance(error, zc.CallRefused) and str(error) == "'ada'"


@pytest.mark.parametrize(("cls", "label"), [(NoRoom, "no room"), (CallWithdrawn, "a withdrawn call")])
def test_refusal_of_a_stored_message_travels_as_a_labelled_link_busy(cls, label):
    sent = failure_code(cls("why"), True)
    assert sent == failure_code(zc.LinkBusy(label, "why"), True)
    arrived = failure_error(*sent, "till")
    assert (type(arrived), str(arrived)) == (cls, "why")
