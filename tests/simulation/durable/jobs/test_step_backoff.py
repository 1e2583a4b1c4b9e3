"""The delay before the next try of a step: ``backoff=``, and by default the ``Retry-After`` of its error."""

import math
from collections.abc import Callable, Iterator
from email.message import Message
from email.utils import formatdate
from itertools import pairwise
from types import SimpleNamespace
from typing import Any
from urllib.error import HTTPError

import pytest

import zmqcluster as zc
from zmqcluster.runtime.backoff import retry_after_ms
from zmqcluster.testing import Simulation

NOW_S = 1_800_000_000
TRIES_S: list[float] = []
OPTIONS: dict[str, Any] = {}


class Refused(Exception):
    def __init__(self, **attributes: Any) -> None:
        vars(self).update(attributes)


class Mail(zc.GenServer, durable="backoff_mails"):
    @zc.job
    async def send(mail: Mail, retry_after: str) -> None:
        await zc.step("post", post, retry_after, retries=3, **OPTIONS)

    @zc.job
    async def fall_back(mail: Mail, retry_after: str) -> None:
        try:
            await zc.step("first provider", post, retry_after)
        except Refused:
            await zc.step("second provider", post, "", retries=2)


async def post(retry_after: str) -> None:
    TRIES_S.append(zc.node().scheduler.loop.time())
    raise Refused(headers={"Retry-After": retry_after})


mails = zc.Workers(Mail)


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    async def program() -> None:
        await zc.Supervisor.start_link([mails])
        await zc.forever()

    TRIES_S.clear()
    OPTIONS.clear()
    with Simulation(1, 1) as simulation:
        simulation.start("a", program)
        simulation.run_ms(1_000)
        yield simulation


def delays_s(simulation: Simulation) -> list[int]:
    simulation.eventually(lambda: len(TRIES_S) == 4, 600_000, step_ms=1_000)
    return [round(later - earlier) for earlier, later in pairwise(TRIES_S)]


@pytest.mark.parametrize(
    ("retry_after", "backoff", "expected"),
    [
        ("", None, [0, 2, 4]),
        ("3", None, [3, 3, 4]),
        ("90", lambda error, number: 10 * number + len(error.headers), [11, 21, 31]),
        ("7", lambda _, number: None if number == 2 else -1.5, [0, 7, 0]),
    ],
)
def test_backoff_decides_and_else_the_header_or_the_schedule(simulation, retry_after, backoff, expected):
    OPTIONS.update(backoff=backoff)
    simulation.run_on("a", lambda: mails["m"].send.start(retry_after))
    assert delays_s(simulation) == expected


@pytest.mark.parametrize("backoff", [lambda *_: 1 / 0, lambda *_: "9", lambda *_: math.nan, lambda *_: math.inf])
def test_a_faulty_backoff_is_logged_and_the_default_applies(simulation, backoff, caplog):
    OPTIONS.update(backoff=backoff)
    simulation.run_on("a", lambda: mails["m"].send.start("3"))
    assert delays_s(simulation) == [3, 3, 4]
    assert caplog.text.count("backoff= of the step 'post'") == 1


def test_the_delay_and_the_number_of_the_try_survive_a_restart(simulation):
    OPTIONS.update(backoff=lambda _, number: 40 * number)
    simulation.run_on("a", lambda: mails["m"].send.start(""))
    simulation.run_ms(10_000)
    simulation.stop("a")
    simulation.restart("a")
    assert delays_s(simulation) == [40, 80, 120]


def test_the_header_of_an_earlier_step_does_not_delay_its_fallback(simulation):
    simulation.run_on("a", lambda: mails["m"].fall_back.start("100"))
    assert delays_s(simulation) == [0, 0, 2]


@pytest.mark.parametrize("backoff", [5, post])
def test_a_backoff_that_is_no_plain_function_is_refused_before_the_step(simulation, backoff):
    async def send() -> None:
        await mails["m"].send.result(await mails["m"].send.start(""))

    OPTIONS.update(backoff=backoff)
    with pytest.raises(zc.JobFailed, match="backoff= is a plain def"):
        simulation.run_on("a", send)
    assert not TRIES_S


def first_delay_s(error: Exception) -> float:
    return retry_after_ms(error, NOW_S * 1000, lambda _: False) / 1000


def of_httpx(value: str) -> Exception:
    httpx = pytest.importorskip("httpx")
    request = httpx.Request("GET", "http://localhost")
    return httpx.HTTPStatusError("", request=request, response=httpx.Response(429, headers={"retry-after": value}))


def of_requests(value: str) -> Exception:
    requests = pytest.importorskip("requests")
    response = requests.Response()
    response.status_code = 429  # which makes it false
    response.headers["Retry-After"] = value
    return requests.HTTPError(response=response)


def of_aiohttp(value: str) -> Exception:
    aiohttp = pytest.importorskip("aiohttp")
    headers = pytest.importorskip("multidict").CIMultiDict({"Retry-After": value})
    return aiohttp.ClientResponseError(None, (), status=429, headers=headers)


def of_urllib(value: str) -> Exception:
    headers = Message()
    headers["Retry-After"] = value
    with HTTPError("http://localhost", 429, "", headers, None) as error:
        return error


def of_pydantic_ai(value: str) -> Exception:
    return pytest.importorskip("pydantic_ai").ModelHTTPError(429, "model", headers={"Retry-After": value})


@pytest.mark.parametrize("error_with", [of_httpx, of_requests, of_aiohttp, of_urllib, of_pydantic_ai])
def test_the_header_is_read_from_each_library_and_from_causes(error_with: Callable[[str], Exception]):
    wrapper = RuntimeError()
    wrapper.__cause__ = error_with("150")
    assert first_delay_s(error_with("150")) == 150
    assert first_delay_s(ExceptionGroup("", [error_with("20"), wrapper])) == 150


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        *[(" 12 ", 12), ("1.5", 1.5), ("12, 12", 12), (12, 12), ("86400", 3600), ("9" * 5000, 3600)],
        *[(formatdate(NOW_S + 30, usegmt=True), 30), ("Fri Jan 15 08:00:30 2027", 30), (formatdate(0), 0)],
        *[("Fri, 31 Dec 9999 23:59:59 GMT", 3600), ("Fri, 31 Dec 99999999999999999999 23:59:59 GMT", 0)],
        *[(each, 0) for each in ("", "-5", "nan", "inf", "soon", "²", None)],
    ],
    ids=lambda value: str(value)[:30],
)
def test_any_value_of_the_header_gives_a_bounded_delay(value, expected):
    assert first_delay_s(Refused(response=SimpleNamespace(headers={"RETRY-AFTER": value}))) == expected


def test_odd_attributes_cycles_and_suppressed_contexts_ask_for_nothing():
    odd = Refused(retry_after=math.nan, response=5, headers=[1])
    odd.__cause__ = odd
    odd.__context__ = Refused(retry_after=60)
    assert first_delay_s(odd) == 0
