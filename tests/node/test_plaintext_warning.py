"""A node without TLS warns if other machines can reach it."""

from __future__ import annotations

from pathlib import Path

import pytest
from structlog.testing import CapturingLogger

from kvstore.node import process
from kvstore.node.settings.settings import NodeSettings


@pytest.mark.parametrize(
    ("listen", "warns"), [("10.0.0.1:7001", True), ("127.0.0.1:7001", False), ("[::1]:7001", False)]
)
def test_a_node_without_tls_warns_unless_it_listens_on_loopback(
    listen: str, warns: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = NodeSettings(
        node_id="n1", listen=listen, data_dir=tmp_path, initial_nodes={"n1": listen}
    )
    monkeypatch.setattr(process, "_log", log := CapturingLogger())
    process._open_certificate_monitor(settings)
    assert any("not encrypted" in each.args[0] for each in log.calls) is warns
