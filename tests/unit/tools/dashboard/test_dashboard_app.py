"""Nobody sees a mounted dashboard by mistake."""

import pytest

import zmqcluster as zc

testclient = pytest.importorskip("starlette.testclient")


@pytest.mark.parametrize("token", ["new", "secret", "a long; €uro" * 500])
def test_without_the_right_token_a_mounted_dashboard_is_closed(token: str, caplog: pytest.LogCaptureFixture) -> None:
    browser = testclient.TestClient(zc.dashboard.app(token))
    for address in ("/", "/live", "/?token=", "/?token=None", "/?token=wrong"):
        assert browser.get(address).status_code == 403
    assert browser.get("/", params={"token": token}).status_code == 200
    assert "What changed?" in browser.get("/").text
    assert not [record for record in caplog.records if record.name.startswith("zmqcluster")]


def test_a_mounted_dashboard_makes_up_no_token(caplog: pytest.LogCaptureFixture) -> None:
    """Only the log could tell such a token to its user, and more people read the log than may open the page."""
    with pytest.raises(zc.ConfigError, match="DASHBOARD_TOKEN"):
        zc.dashboard.app()
    assert not caplog.messages


def test_without_a_token_the_log_says_so_and_an_empty_one_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    """None is also what a missing environment variable gives."""
    assert testclient.TestClient(zc.dashboard.app(token=None)).get("/").status_code == 200
    assert caplog.messages == ["the dashboard requires no token: put it behind your own authentication"]
    with pytest.raises(zc.ConfigError, match="would let everybody in"):
        zc.dashboard.app("")
