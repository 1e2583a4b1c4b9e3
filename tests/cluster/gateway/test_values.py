"""The values that pass a gateway, which has none of the program's classes."""

import json

from tests.support.gateway.site import Site

PROGRAM = """
import decimal, pydantic, zmqcluster as zc

class Account(pydantic.BaseModel):
    balance: decimal.Decimal
    photo: bytes
    password: str = pydantic.Field("hunter2", exclude=True)

def save(account: Account):
    assert account.photo == b"\\0\\xff"
    bus.publish("a.saved", account)
    return account

with zc.Bus("factory") as bus:
    bus.serve("a.save", save)
    print("ready")
    bus.wait()
"""


def test_a_model_keeps_its_digits_and_bytes_and_hides_its_excluded_field(site: Site) -> None:
    assert site.python("-c", PROGRAM).stdout.readline() == "ready\n", site.log.read_text()
    site.start()
    subscriber = site.subscriber("a.saved")
    status, reply = site.request(b"a.save", b'[{"balance": 12345678901234567.89, "photo": "AP8="}]')
    assert (status, json.loads(reply)) == (b"ok", {"balance": "12345678901234567.89", "photo": "AP8="})
    assert subscriber.recv_multipart() == [b"a.saved", reply]
