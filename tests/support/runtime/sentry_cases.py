"""Cases with the real Sentry SDK. test_sentry.py runs them in their own process, because the SDK patches Python."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest
import sentry_sdk
from sentry_sdk.envelope import Envelope
from sentry_sdk.integrations.logging import LoggingIntegration

import zmqcluster as zc
from zmqcluster.testing import SimulatedStore, Simulation

SDK_VERSION = tuple(int(part) for part in sentry_sdk.consts.VERSION.split(".")[:2])
HAS_LOGS = SDK_VERSION >= (2, 35)
SECRET = "hidden".upper()  # Sentry also sends the source around each frame

events: list[Any] = []
payloads: list[bytes] = []  # all that is sent, also logs
Run = Callable[[Callable[[], Any]], None]


class Recorder(sentry_sdk.Transport):
    def capture_envelope(self, envelope: Envelope) -> None:
        payloads.append(envelope.serialize())
        if (event := envelope.get_event()) is not None:
            events.append(event)


def start_sentry(**options: Any) -> None:
    sentry_sdk.flush()
    events.clear()
    payloads.clear()
    if HAS_LOGS and SDK_VERSION < (3, 0):
        options["enable_logs"] = True
    options |= {"release": "1", "auto_enabling_integrations": False}  # else it runs git, and imports libraries
    sentry_sdk.init("http://key@127.0.0.1/1", transport=Recorder(), **options)


def customers_of(event: Any) -> set[str]:
    """Return all who are named by the user, the tags and the breadcrumbs."""
    tags = {value for key, value in event.get("tags", {}).items() if key.startswith("customer")}
    crumbs = {each["message"] for each in event["breadcrumbs"]["values"] if each.get("category") == "customer"}
    return tags | crumbs | set(event.get("user", {}).values())


def messages() -> dict[str, set[str]]:
    return {each["message"]: customers_of(each) for each in events if "message" in each}


def errors() -> list[Any]:
    return [each for each in events if "exception" in each]


def raiser_of(event: Any) -> Any:
    """Return the name of the last function in the traceback."""
    return event["exception"]["values"][-1]["stacktrace"]["frames"][-1]["function"]


def serve(customer: str) -> None:
    """Fill both scopes and send a message. Then fail, if the customer's name says so."""
    sentry_sdk.set_user({"id": customer})
    sentry_sdk.set_tag(f"customer {customer}", customer)
    sentry_sdk.Scope.get_current_scope().set_tag(f"customer {customer} in the current scope", customer)
    sentry_sdk.add_breadcrumb(category="customer", message=customer)
    sentry_sdk.capture_message(customer)
    if customer.startswith("failing"):
        raise ValueError(customer)


async def serve_later(customer: str) -> None:
    await asyncio.sleep(0.1)
    serve(customer)


class PlainDesk(zc.GenServer):
    def init(self, customer: str) -> None:
        serve(customer)

    @zc.call
    def ask(self, customer: str) -> None:
        serve(customer)

    @zc.cast
    def tell(self, customer: str) -> None:
        serve(customer)

    @zc.call
    def delegate(self, customer: str) -> None:
        serve(customer)
        zc.spawn(serve_later, f"child of {customer}")

    def handle_info(self, message: str) -> None:
        serve(message)


class AsyncDesk(PlainDesk):
    @zc.call
    async def ask_slowly(self, customer: str) -> None:
        await serve_later(customer)


class Account(zc.GenServer, durable="sentry.accounts"):
    @zc.call
    def begin(self, customer: str) -> None:
        serve(customer)
        for number in range(3):
            accounts["other"].tell.on_commit(f"letter {number} of {customer}")
            zc.set_alarm(f"alarm {number} of {customer}", 1)
            self.quiet.start(f"job {number} of {customer}")

    @zc.cast
    async def tell(self, customer: str) -> None:
        await serve_later(customer)

    def handle_info(self, alarm: zc.Alarm) -> None:
        serve(alarm.name)

    @zc.job
    async def quiet(account: Account, customer: str) -> None:
        await serve_later(customer)

    @zc.job
    async def batch(account: Account, last: str, is_async: bool) -> None:
        function = serve_later if is_async else serve
        serve("job")
        await zc.step("first", function, "first")
        await asyncio.gather(zc.step("left", function, "left"), zc.step("right", function, "right"))
        with suppress(ValueError):
            await zc.step("caught", function, "failing and caught")
        await zc.step("last", function, last, retries=1)
        raise KeyError("of the job")


accounts = zc.Workers(Account, shards=2)


@pytest.fixture(params=["defaults", "with logs"])
def run(request: pytest.FixtureRequest) -> Iterator[Run]:
    """A function that runs its argument on a node, and then lets all work end."""
    has_logs = request.param == "with logs"
    start_sentry(integrations=[LoggingIntegration(event_level=logging.ERROR)] if has_logs else [])
    sentry_sdk.set_tag("region", "north")
    with Simulation(seed=1, nodes=["a"], store=SimulatedStore()) as simulation:
        simulation.start("a").inspect_values = True  # so that the log has secrets to keep from Sentry
        simulation.spawn("a", zc.Supervisor, [accounts])
        simulation.run_ms(1_000)

        def run_to_end(work: Callable[[], Any]) -> None:
            simulation.run_on("a", work)
            simulation.run_ms(10_000)

        yield run_to_end


def test_calls_casts_messages_and_processes(run: Run) -> None:
    async def work() -> None:
        for cls in (PlainDesk, AsyncDesk):
            for number in range(2):
                name = f"{cls.__name__} {number}"
                desk: Any = await cls.start(f"init {name}")
                desk.tell(f"cast {name}")
                zc.send(desk.pid, f"message {name}")
                await desk.delegate(f"call {name}")
        await asyncio.gather(desk.ask_slowly("slow 1"), desk.ask("plain"), desk.ask_slowly("slow 2"))

    run(work)
    assert len(messages()) == 23
    assert messages() == {name: {name} for name in messages()}
    assert {each["tags"]["region"] for each in events} == {"north"}
    assert len({each["contexts"]["trace"]["trace_id"] for each in events}) == 23


def test_workers_letters_alarms_and_jobs(run: Run) -> None:
    run(lambda: asyncio.gather(accounts["ada"].begin("ada"), accounts["bob"].begin("bob")))
    assert len(messages()) == 20
    assert messages() == {name: {name} for name in messages()}


@pytest.mark.parametrize("run", ["with logs"], indirect=True)
@pytest.mark.parametrize(
    ("cls", "earlier", "method"),
    [(PlainDesk, "ask", "ask"), (AsyncDesk, "ask_slowly", "ask"), (AsyncDesk, "ask", "ask_slowly")],
)
def test_crash_has_the_scope_of_its_handler(run: Run, cls: Any, earlier: str, method: str) -> None:
    async def work() -> None:
        desk = await cls.start("init")
        await getattr(desk, earlier)("earlier")
        with pytest.raises(zc.ClusterError):
            await getattr(desk, method)("failing")

    run(work)
    (crash,) = [each for each in events if each.get("logger") == "zmqcluster.gen_server"]
    assert customers_of(crash) == {"failing"}
    assert raiser_of(crash) == "serve"


class Login(zc.GenServer, durable="sentry logins"):
    api_key: str = ""

    @zc.call
    def log_in(self, password: str) -> None:
        self.api_key = password
        raise KeyError

    @zc.job
    async def renew(login: Login) -> None:
        await zc.step("log in", logins["bob"].log_in, SECRET)


class Gateway(zc.GenServer):
    def init(self, api_key: str, is_broken: bool = False) -> None:
        self.api_key = api_key
        if is_broken:
            raise KeyError

    def handle_info(self, message: object) -> None:
        raise KeyError

    @zc.cast
    def give_up(self) -> Any:
        return zc.Stop("refused")


logins = zc.Workers(Login)


async def crash_in_a_call() -> None:
    await logins["ada"].log_in.once("key")(SECRET)


async def crash_in_a_letter() -> None:
    await logins["ada"].log_in.enqueue(SECRET)


async def crash_with_the_calling_job() -> None:
    await logins["ada"].renew.start()


async def crash_with_the_calling_process() -> None:
    zc.spawn(crash_in_a_call)


async def crash_in_init() -> None:
    await zc.Supervisor.start([zc.ChildSpec("gateway", Gateway, (SECRET, True))])


async def crash_in_a_child() -> None:
    supervisor = await zc.Supervisor.start([zc.ChildSpec("gateway", Gateway, (SECRET,))], max_restarts=0)
    (child,) = await supervisor.which_children()
    zc.send(child.pid, {"password": SECRET})


@pytest.mark.parametrize(
    ("crash", "raiser"),
    [
        (crash_in_a_call, "log_in"),
        (crash_in_a_letter, "log_in"),
        (crash_with_the_calling_job, "log_in"),
        (crash_with_the_calling_process, "log_in"),
        (crash_in_init, "init"),
        (crash_in_a_child, "handle_info"),
    ],
)
def test_sentry_gets_neither_the_state_nor_the_message_of_a_crash(run: Run, crash: Any, raiser: str) -> None:
    async def work() -> None:
        await zc.Supervisor.start([logins])
        with suppress(zc.ClusterError):
            await crash()

    run(work)
    sentry_sdk.flush()
    assert raiser_of(errors()[0]) == raiser
    assert not [each for each in payloads if SECRET.encode() in each]


def test_crash_without_an_exception_has_no_state(run: Run) -> None:
    async def work() -> None:
        gateway = await Gateway.start(SECRET)
        gateway.give_up()

    run(work)
    assert "Gateway terminates: 'refused'" in messages()
    assert SECRET not in repr(events)


@pytest.mark.parametrize("run", ["with logs"], indirect=True)
def test_only_the_crash_report_is_kept_from_sentry(run: Run, caplog: pytest.LogCaptureFixture) -> None:
    run(crash_in_a_child)
    sentry_sdk.flush()
    assert "state: {'api_key': " in caplog.text
    assert any(b"vnd.sentry.items.log" in each for each in payloads) == HAS_LOGS


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("last", "customers"), [("failing", {"job", "failing"}), ("last", {"job"})])
def test_failed_job_is_reported_once(run: Run, is_async: bool, last: str, customers: set[str]) -> None:
    """Also the second one, which is logged without its traceback."""
    for key in ("ada", "bob"):
        run(lambda key=key: accounts[key].batch.start(last, is_async))  # type: ignore[misc]
    assert messages() == {name: {"job", name} for name in ("job", "first", "left", "right", "failing and caught", last)}
    assert [customers_of(each) for each in errors()] == [customers] * 2
    assert {raiser_of(each) for each in errors()} == {"serve" if last == "failing" else "batch"}
