"""The command ``states``: what it prints can be saved again, exactly."""

import asyncio
import json
import math
import sys
from base64 import b64encode
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from zoneinfo import ZoneInfo

import numpy as np
import pytest
from pydantic import BaseModel, SecretStr

import zmqcluster as zc
from zmqcluster.__main__ import main
from zmqcluster.durable.state.state_format import encode_state
from zmqcluster.stores.sqlite.store import SqliteStore
from zmqcluster.stores.store import Change, Key, Saved

STATES = {
    "aisha": {
        "total": 80,
        "note": "line\u2028one\x85two\r\n\u00e4 \ud83d\ude00".encode("utf-16", "surrogatepass").decode("utf-16"),
    },
    "b\u2028c": {"total": Decimal("0.10"), "seen": {1, 2}},
    "limits": {"low": [math.nan, -math.inf]},
}


@zc.message(tag="test.known")
@dataclass(frozen=True)
class Unknown:
    """Its tag is replaced by one that no class has."""


async def save(path: Path) -> None:
    store = SqliteStore(path)
    changes = [Change(Key("donors", name), "a", 0, 3, zc.encode(state)) for name, state in STATES.items()]
    assert all(await store.save(changes))
    await store.close()


async def load(path: Path) -> list[Saved]:
    store = SqliteStore(path)
    found = await store.load([Key("donors", name) for name in STATES])
    await store.close()
    return found


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_exported_states_are_imported_exactly(
    encoding: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    asyncio.run(save(tmp_path / "a.db"))
    assert main(["states", "donors", "--store", str(tmp_path / "a.db")]) == 0
    text = capsys.readouterr().out
    first, *_ = [json.loads(line, parse_constant=pytest.fail) for line in text.split("\n") if line]
    assert first == {"kind": "donors", "name": "aisha", "version": 3, "state": STATES["aisha"]}
    (tmp_path / "states.jsonl").write_bytes(text.replace("\n", "\r\n\r\n").encode(encoding))
    assert main(["states", "--import", str(tmp_path / "states.jsonl"), "--store", str(tmp_path / "b.db")]) == 0
    found = asyncio.run(load(tmp_path / "b.db"))
    assert [(each.version, each.state) for each in found] == [(3, zc.encode(state)) for state in STATES.values()]


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_states_exported_in_a_locale_without_utf_8_are_imported_exactly(
    encoding: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asyncio.run(save(tmp_path / "a.db"))
    with (tmp_path / "states.jsonl").open("w", encoding=encoding) as file, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", file)
        assert main(["states", "donors", "--store", str(tmp_path / "a.db")]) == 0
    assert main(["states", "--import", str(tmp_path / "states.jsonl"), "--store", str(tmp_path / "b.db")]) == 0
    assert [each.state for each in asyncio.run(load(tmp_path / "b.db"))] == [*map(zc.encode, STATES.values())]


@zc.message(tag="test.login")
class Login(BaseModel):
    word: SecretStr
    since: datetime


class Logins(zc.GenServer):
    @zc.cast
    def add(self, login: Login) -> None: ...


def test_values_of_classes_are_shown_by_field_without_the_classes_and_secrets(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    login = Login(word=SecretStr("sesame"), since=datetime(2027, 1, 1, tzinfo=ZoneInfo("Asia/Dubai")))
    state = encode_state({"total": 4711, "logins": [login], "last": Unknown()}).replace(b"test.login", b"test.other")
    line = {"kind": "donors", "name": "aisha", "version": 1, "encoded": b64encode(state).decode()}
    for store in ("a.db", "b.db"):  # the second gets what the first has printed
        (tmp_path / "states.jsonl").write_text(json.dumps(line))
        assert main(["states", "--import", str(tmp_path / "states.jsonl"), "--store", str(tmp_path / store)]) == 0
        assert main(["states", "donors", "--all", "--store", str(tmp_path / store)]) == 0
        line = json.loads(capsys.readouterr().out)
        assert line["encoded"] == b64encode(state).decode()
        assert line["state"] == {
            "total": 4711,
            "logins": [{"$class": "test.other", "word": "**********", "since": f"{login.since}[Asia/Dubai]"}],
            "last": {"$class": "test.known"},
        }


def test_an_array_is_shown_by_its_dtype_shape_and_bytes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    state = encode_state({"image": np.array([[1, 2]], "u1")})
    line = {"kind": "donors", "name": "aisha", "version": 1, "encoded": b64encode(state).decode()}
    (tmp_path / "states.jsonl").write_text(json.dumps(line))
    assert main(["states", "--import", str(tmp_path / "states.jsonl"), "--store", str(tmp_path / "s.db")]) == 0
    assert main(["states", "donors", "--store", str(tmp_path / "s.db")]) == 0
    image = json.loads(capsys.readouterr().out)["state"]["image"]
    assert image == {"$class": "numpy.ndarray", "dtype": "|u1", "shape": [1, 2], "bytes": repr(bytes([1, 2]))}


def test_alarms_of_imported_states_ring(tmp_path: Path) -> None:
    unknown = zc.encode({"at": Unknown(), "zc.alarms": {"x": 900}}).replace(b"test.known", b"test.other")
    states = {
        "alarm": zc.encode({"total": 1, "zc.alarms": {"late": 900, "early": 500}}),
        "timeout": zc.encode({"zc.timeouts": {"x": (700, None)}}),
        "none": zc.encode({"total": 1}),
        "of a class that is not imported": unknown,
    }
    lines = [
        json.dumps({"kind": "donors", "name": name, "version": 1, "encoded": b64encode(state).decode()})
        for name, state in states.items()
    ]
    (tmp_path / "states.jsonl").write_text("\n".join(lines))
    assert main(["states", "--import", str(tmp_path / "states.jsonl"), "--store", str(tmp_path / "s.db")]) == 0

    async def due(until_ms: int) -> list[str]:
        store = SqliteStore(tmp_path / "s.db")
        found = [name async for name in store.due("donors", until_ms)]
        await store.close()
        return found

    assert asyncio.run(due(499)) == []
    assert asyncio.run(due(700)) == ["alarm", "timeout"]
    assert asyncio.run(due(900)) == ["alarm", "timeout", "of a class that is not imported"]


def test_what_cannot_be_read_is_named_and_nothing_is_saved(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    store = ["--store", str(tmp_path / "s.db")]
    good = json.dumps({"kind": "donors", "name": "aisha", "version": 1, "state": {}})
    (tmp_path / "bad.jsonl").write_text(f"{good}\nno json\n")
    assert main(["states", "--import", str(tmp_path / "bad.jsonl"), *store]) == 2
    assert "line 2" in capsys.readouterr().err
    (tmp_path / "bad.jsonl").write_text('{"kind": "donors"}\n')
    assert main(["states", "--import", str(tmp_path / "bad.jsonl"), *store]) == 2
    assert "line 1 is not an exported state: it has no 'state'" in capsys.readouterr().err
    (tmp_path / "latin.jsonl").write_bytes(b"\xe4")
    assert main(["states", "--import", str(tmp_path / "latin.jsonl"), *store]) == 2
    assert main(["states", "--import", str(tmp_path / "missing.jsonl"), *store]) == 1
    assert main(["states", *store]) == 2
    assert not (tmp_path / "s.db").exists()


def test_a_store_without_such_states_says_so(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    missing = tmp_path / "typo.db"
    assert main(["states", "donors", "--store", str(missing)]) != 0
    assert f"there is no file {missing}" in capsys.readouterr().err and not missing.exists()
    asyncio.run(save(tmp_path / "a.db"))
    assert main(["states", "donors", "nobody", "--store", str(tmp_path / "a.db")]) == 1
    assert "'nobody' has no saved state" in capsys.readouterr().err
    assert main(["states", "donor", "--store", str(tmp_path / "a.db")]) == 0
    assert capsys.readouterr() == ("", 'zmqcluster: no state of a class with durable="donor" is saved\n')


@pytest.mark.parametrize(
    ("wrong", "problem"),
    [
        ({"name": None}, "name must be a non-empty string, not None"),
        ({"kind": ""}, "kind must be a non-empty string"),
        ({"name": "\ud800"}, "surrogates"),
        ({"version": 0}, "version must be an integer"),
        ({"version": 1.7}, "version must be an integer"),
        ({"version": 2**31}, "version must be an integer"),
        ({"state": [1]}, "has no attributes by name"),
        ({"state": {"zc.alarms": 5}}, "alarms"),
        ({"encoded": "gaV0b3Rh"}, "Malformed"),
        ({"encoded": "gaV0b3RhbAE=", "state": {"total": 2}}, "state was edited"),
    ],
)
def test_a_line_that_no_server_could_load_or_that_is_ambiguous_is_refused(
    wrong: dict[str, object], problem: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    good = {"kind": "donors", "name": "aisha", "version": 1, "state": {}}
    (tmp_path / "bad.jsonl").write_text(f"{json.dumps(good)}\n{json.dumps(good | wrong)}\n")
    assert main(["states", "--import", str(tmp_path / "bad.jsonl"), "--store", str(tmp_path / "s.db")]) == 2
    text = capsys.readouterr().err
    assert "line 2" in text and problem in text and not (tmp_path / "s.db").exists()


def test_a_set_that_another_process_has_shown_in_another_order_is_no_edit(tmp_path: Path) -> None:
    encoded = b64encode(zc.encode({"seen": {1, 2}})).decode()
    row = {"kind": "donors", "name": "aisha", "version": 1, "state": {"seen": "{2, 1}"}, "encoded": encoded}
    (tmp_path / "states.jsonl").write_text(json.dumps(row))
    assert main(["states", "--import", str(tmp_path / "states.jsonl"), "--store", str(tmp_path / "s.db")]) == 0
