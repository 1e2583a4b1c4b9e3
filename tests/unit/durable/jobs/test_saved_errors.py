"""Copies of the exceptions of steps, with the errors of real libraries."""

import io
import json
import subprocess
import sys
import threading
import traceback
import urllib.error
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from email import message_from_string
from enum import Enum
from functools import cache
from http import HTTPStatus
from pathlib import Path
from types import ModuleType, SimpleNamespace

import aiohttp
import httpx
import multidict
import psycopg
import pydantic
import pytest
import yarl

import zmqcluster as zc
from zmqcluster.core import decode, encode
from zmqcluster.durable.jobs.saved_errors import decode_error, encode_error, text_of

SECRET = "Hunter2Hunter2Hunter2Hunter2"
URL = f"https://{SECRET}:{SECRET}@bank.test/hooks/{SECRET}?appid={SECRET}"
SENT = {"X-Custom": SECRET}
ANSWERED = {"Retry-After": "7", "Set-Cookie": SECRET}
BODY = {"code": "declined", "client_secret": SECRET}
LOST = "was not saved with the exception of the step"


def copy_of(error):
    encoded = encode_error(error)
    copy = decode_error(encoded)
    vars(copy)["_zc_step"] = "charge"
    assert isinstance(copy, type(error))
    assert type(copy).__name__ == type(error).__name__
    assert len(decode(encoded)) == 4
    shown = f"{encoded} {copy!r} {traceback.format_exception(copy)} {text_of(ExceptionGroup('', [error]))}"
    assert SECRET[:7] not in shown
    return copy


def raised(function, *arguments):
    try:
        function(*arguments)
    except Exception as error:
        return error
    raise AssertionError("it did not raise")


def of_httpx(body=BODY):
    request = httpx.Request("POST", URL, headers=SENT, content=SECRET)
    return raised(httpx.Response(402, headers=ANSWERED, json=body, request=request).raise_for_status)


def of_requests():
    requests = pytest.importorskip("requests")
    response = requests.Response()
    response.status_code, response.url, response._content = 402, URL, json.dumps(BODY).encode()
    response.request = requests.Request("POST", URL, headers=SENT).prepare()
    response.headers.update(ANSWERED)
    return raised(response.raise_for_status)


class SdkError(Exception):
    client = None

    def __init__(self, **attributes):
        super().__init__("failed")
        vars(self).update(attributes)


def of_sdk():
    return SdkError(response=of_httpx().response, request=of_httpx().request, body=BODY)


@pytest.mark.parametrize("make", [of_httpx, of_requests, of_sdk])
def test_a_response_is_readable_without_the_secrets_of_its_request(make):
    copy = copy_of(make())
    response = copy.response
    assert (response.status_code, response.headers["retry-after"], response.json()["code"]) == (402, "7", "declined")
    assert ("declined" in response.text, bool(response), copy.request.method) == (True, bool(make().response), "POST")
    assert "bank.test/hooks" in str(copy.request.url)
    with pytest.raises(AttributeError, match=f"headers {LOST}"):
        _ = copy.request.headers


@pytest.mark.parametrize("size_bytes", [65_000, 10**6])
def test_a_large_body_does_not_displace_the_status(size_bytes):
    response = copy_of(of_httpx("x" * size_bytes)).response
    assert response.status_code == 402
    with pytest.raises(AttributeError, match=LOST):
        response.json()


def test_errors_of_aiohttp_and_urllib_keep_status_and_headers():
    request = aiohttp.RequestInfo(yarl.URL(URL), "GET", multidict.CIMultiDict(SENT), yarl.URL(URL))
    copy = copy_of(aiohttp.ClientResponseError(request, (), status=402, headers=multidict.CIMultiDict(ANSWERED)))
    assert (copy.status, copy.headers["Retry-After"], copy.request_info.url.host) == (402, "7", "bank.test")
    with urllib.error.HTTPError(URL, 402, "Pay", message_from_string("Retry-After: 7"), io.BytesIO()) as error:
        copy = copy_of(error)
    assert (copy.code, copy.reason, copy.headers["retry-after"]) == (402, "Pay", "7")
    with pytest.raises(AttributeError, match=f"read {LOST}"):
        copy.read()
    assert copy_of(urllib.error.URLError(ConnectionRefusedError(111, "refused"))).reason.errno == 111


def test_a_parsed_body_keeps_its_nested_attributes():
    body = copy_of(SdkError(error=SimpleNamespace(to_dict=lambda: {"intent": BODY}))).error
    assert body.intent.code == body["intent"]["code"] == "declined"


class Login(pydantic.BaseModel):
    ages: list[pydantic.PositiveInt]
    password: str = pydantic.Field("", max_length=3)
    name: str = ""

    @pydantic.field_validator("name")
    @classmethod
    def refuse(cls, name):
        raise ValueError("taken")


def test_a_validation_error_keeps_its_errors():
    error = raised(Login.model_validate, {"ages": [0, "x"], "name": "a"})
    assert (copy_of(error).json(), str(copy_of(error))) == (error.json(), str(error))
    assert copy_of(raised(Login.model_validate, {"password": SECRET})).error_count() == 2
    assert copy_of(raised(Login.model_validate, {"other": "x" * 10**6})).errors()[0]["type"] == "missing"
    assert copy_of(raised(Login.model_validate, {"ages": [0] * 1_000})).error_count() > 100


def test_a_database_error_keeps_its_diagnostics_also_as_a_cause():
    error = SdkError()
    error.__cause__ = psycopg.errors.UniqueViolation("duplicate", info={ord("n"): b"seats_pkey"})
    cause = copy_of(error).__cause__
    assert (cause.sqlstate, cause.diag.constraint_name) == ("23505", "seats_pkey")


@dataclass(frozen=True, slots=True)
class Frozen(Exception):
    status: HTTPStatus

    def __new__(cls, *, status):
        return Exception.__new__(cls)


@pytest.mark.parametrize(
    ("error", "names"),
    [
        (OSError(2, "gone", Path("a"), None, "b"), "errno strerror filename filename2"),
        (BlockingIOError(11, "later", 5), "characters_written"),
        (raised(b"\xff".decode), "object start end reason"),
        (raised(json.loads, "[1,"), "pos doc"),
        (ImportError("no", name="x"), "name path"),
        (Frozen(status=HTTPStatus.GONE), "status"),
        (SdkError(token_count=3, pay_at="https://bank.test/pay?order=1"), "token_count pay_at"),
        (zc.Overloaded("server", 1.0, 5, "slow"), "queue_length"),
    ],
)
def test_a_complete_copy_has_the_same_class_text_and_fields(error, names):
    copy = copy_of(error)
    assert (type(copy), str(copy), copy.args) == (type(error), str(error), error.args)
    assert [getattr(copy, name) for name in names.split()] == [getattr(error, name) for name in names.split()]


@zc.message
@dataclass
class Account:
    password: str


def test_a_lost_attribute_says_why():
    error = SdkError(client=threading.Lock(), api_key=SECRET, account=Account(SECRET), page="x" * 10**5, code=7)
    error.me = error
    copy = copy_of(error)
    assert copy.code == 7
    reasons = {"client": "a lock", "api_key": "secret", "account": "secret", "page": "65536", "me": "itself"}
    for name, reason in reasons.items():
        with pytest.raises(AttributeError, match=f"SdkError.{name} {LOST}: .*{reason}"):
            getattr(copy, name)


@pytest.mark.parametrize(
    "error",
    [
        OSError(f"Max retries exceeded with url: /bot1:{SECRET}/send?key={SECRET} (Caused by"),
        ValueError(f"Illegal header value b'{SECRET}\\n'"),
        ValueError(f"host=db password={SECRET} \ud800"),
        ValueError(f"{'x' * 975} redis://:{SECRET}@db"),
        subprocess.CalledProcessError(1, ["curl", "-H", f"Authorization: Basic {SECRET}", "--token", SECRET]),
        SdkError(sent=[(b"authorization", SECRET)], request={"headers": SENT}, key=pydantic.SecretStr(SECRET)),
    ],
)
def test_secrets_are_masked_wherever_they_stand(error):
    assert "Hunter" not in str(vars(copy_of(error)))


def test_a_large_group_keeps_a_member_of_each_class():
    copy = copy_of(ExceptionGroup("many", [*(KeyError(each) for each in range(150)), of_httpx()]))
    assert copy.subgroup(httpx.HTTPStatusError).exceptions[0].response.status_code == 402


def test_a_class_matches_despite_a_namesake_and_a_removed_one_has_all_its_bases():
    classes = [type("Made", (KeyError, TypeError), {}) for _ in range(2)]
    for cls in classes:
        copy_of(cls())
    copy = decode_error(encode_error(classes[0]()).replace(b"Made", b"Gone"))
    assert {KeyError, TypeError} < set(type(copy).__mro__)


def test_a_stored_name_imports_nothing(tmp_path, monkeypatch):
    (tmp_path / "lazy_bank.py").write_text("class Late(KeyError): ...")
    monkeypatch.syspath_prepend(tmp_path)
    error = type("Late", (KeyError,), {"__module__": "some_bank"})()
    error.reason = Enum("Reason", "CLOSED", module="some_bank").CLOSED
    copy = decode_error(encode_error(error).replace(b"some_bank", b"lazy_bank"))
    assert "lazy_bank" not in sys.modules
    assert isinstance(copy, KeyError) and type(copy).__name__ == "Late"


def test_a_class_that_a_loaded_package_exports_lazily_matches(monkeypatch):
    package = ModuleType("lazy_shop")
    package.__getattr__ = cache(lambda name: type(name, (Exception,), {"__module__": "lazy_shop._errors"}))
    encoded = encode_error(type("Late", (Exception,), {"__module__": "some_shop._errors"})())
    monkeypatch.setitem(sys.modules, "lazy_shop", package)
    assert type(decode_error(encoded.replace(b"some_shop", b"lazy_shop"))) is package.Late


def test_an_own_exception_keeps_its_values():
    url = "https://bank.test/confirm/AbcdefghijklmnopqrstuvwxyZ?order=1&token=2"
    error = SdkError(key="k", token="USDC", url=url, authorization_code="A1", page={"next_token": "b"}, body=BODY)
    error.args = ("confirm it", url)
    copy = decode_error(encode_error(error, Payer))
    assert (type(copy), copy.args, vars(copy)) == (SdkError, error.args, vars(error))


def test_an_own_exception_loses_credentials_and_those_of_a_library():
    error = SdkError(api_key=SECRET, account=Account(SECRET), request={"headers": SENT}, url=URL)
    error.args, error.key = (f"402 for https://bank.test/?appid={SECRET}",), pydantic.SecretStr(SECRET)
    error.__cause__ = httpx.InvalidURL(f"https://bank.test/?appid={SECRET}")
    error.reason = urllib.error.URLError("gone", f"https://bank.test/?appid={SECRET}")
    assert SECRET.encode() not in encode_error(error, Payer)


@zc.message
@dataclass
class BankAccess:
    password: str = field(repr=False)


@pytest.mark.parametrize("collect", [lambda access: frozendict(main=access), lambda access: deque([access])])
def test_the_error_of_a_library_loses_a_secret_within_a_collection(collect):
    assert SECRET.encode() not in encode_error(SdkError(banks=collect(BankAccess(SECRET))))


@pytest.mark.parametrize("collect", [dict, frozendict, OrderedDict, lambda **fields: deque([fields])])
@pytest.mark.parametrize(
    "fields",
    [
        {"url": f"https://bank.example/pay?sig={SECRET}"},
        {"headers": {"X-Signature": SECRET}},
        {"method": "GET", "url": "/pay", "headers": {"X-Shop": SECRET}},
        {"sent": [("Authorization", SECRET)]},
    ],
)
def test_what_a_dict_loses_is_not_saved_in_another_collection(collect, fields):
    assert SECRET.encode() not in encode_error(SdkError(context=collect(**fields)))


def test_a_collection_without_secrets_is_saved():
    context = OrderedDict(url="https://bank.example/pay", headers={"Retry-After": "5"}, sent=[("cents", "5")])
    assert decode_error(encode_error(SdkError(context=context))).context == context


def test_a_record_of_0_2_is_read():
    names = ["builtins:FileNotFoundError", "builtins:OSError", "builtins:Exception"]
    copy = decode_error(encode((names, "gone", {"args": encode((2, "gone")), "code": encode(7)}, [])))
    assert (type(copy), copy.errno, copy.code) == (FileNotFoundError, 2, 7)


SEEN = []


async def decline():
    raise SdkError(token="USDC") from of_httpx()


class Payer(zc.GenServer, durable="saved_error_payers"):
    @zc.job
    async def pay(payer):
        try:
            await zc.step("charge", decline)
        except SdkError as error:
            assert error.token == "USDC"
            SEEN.append((error.__cause__.response.status_code, str(error.__cause__)))
            await zc.sleep("end the attempt", 120)
            raise


async def test_each_attempt_sees_the_same_copy_and_the_log_no_secret(node, caplog):
    SEEN.clear()
    await zc.Supervisor.start_link([payers := zc.Workers(Payer)])
    with pytest.raises(zc.JobFailed, match="SdkError"):
        await payers["a"].pay.result(await payers["a"].pay.start())
    assert [(402, text_of(of_httpx()))] * 2 == SEEN
    assert "bank.test" in caplog.text
    assert SECRET not in caplog.text
