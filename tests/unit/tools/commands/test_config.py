"""``config`` prints the settings with their sources, and no secret."""

from pathlib import Path

import pytest

from zmqcluster.__main__ import main
from zmqcluster.network.transport.security.keyring import Keyring


def test_settings_then_each_with_its_source(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "zmqcluster.toml").write_text('cluster = "shop"\ntopologies = ["Local"]\n')
    monkeypatch.setenv("ZMQCLUSTER_NAME", "shop@10.0.0.5")
    monkeypatch.setenv("ZMQCLUSTER_COOKIE", "a secret")
    assert main(["config"]) == 0
    rows = {line.split()[0]: line.split()[1:] for line in capsys.readouterr().out.splitlines()}
    assert rows["name"] == ["shop@10.0.0.5", "$ZMQCLUSTER_NAME"]
    assert rows["cookie"] == ["key", Keyring("a secret").ids()[0], "$ZMQCLUSTER_COOKIE"]
    assert rows["cluster"] == ["shop", "zmqcluster.toml"]
    assert rows["topologies"] == ["Local", "zmqcluster.toml"]
    assert rows["encryption"] == ["curve", "the", "default"]
