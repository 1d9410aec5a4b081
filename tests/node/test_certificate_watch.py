"""What a node reports about its certificates, in its log and its status."""

import time
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from kvstore.errors import ConfigurationError
from kvstore.security.expiry import DAY_S, CertificateExpiry, by_label
from kvstore.server.node.certificate_watch import CertificateMonitor
from tests.support.certs import Certs


@pytest.fixture
def certs(tmp_path: Path) -> Certs:
    return Certs(tmp_path)


def watching(certs: Certs) -> CertificateMonitor:
    return CertificateMonitor(certs.files("n1"), "1.3", "n1")


def events(logs: list[Any]) -> list[tuple[str, str]]:
    return [(each["log_level"], each["event"]) for each in logs]


@pytest.mark.parametrize(
    ("days", "level", "said"),
    [
        (31, None, None),
        (30, "warning", "expires in 29 days, on "),
        (2, "warning", "expires in 47 hours, on "),
        (1, "error", "expires in 23 hours, on "),
    ],
)
def test_certificate_expiry_is_reported_a_month_and_a_day_ahead(
    certs: Certs, days: int, level: str | None, said: str | None
) -> None:
    certs.make_old(nodes=["n1"], days_left=days)
    with capture_logs() as logs:
        watch = watching(certs)
        watch.check_files()
    found = watch.warnings()
    if said is None:
        assert (found, logs) == ([], [])
        return
    assert events(logs) == [(level, "a certificate expires")]
    assert f"{certs.folder / 'n1.pem'} {said}" in found[0]


def test_certificate_expiry_is_logged_once_at_each_threshold(
    certs: Certs, monkeypatch: pytest.MonkeyPatch
) -> None:
    certs.make_old(nodes=["n1"], days_left=31)
    now = time.time()
    day_s = 86_400
    watch = watching(certs)
    seen = []
    for days in (0.5, 2, 20, 30.5, 30.6, 32, 40):
        monkeypatch.setattr("kvstore.security.expiry.time.time", lambda d=days: now + d * day_s)
        with capture_logs() as logs:
            watch.check_files()
        seen.append([each["log_level"] for each in logs])
    assert seen == [[], ["warning"], [], ["error"], [], ["error"], []]
    assert "expired on" in watch.warnings()[0]


@pytest.mark.parametrize(
    ("days", "warned_with", "error_with"),
    [(1, "5 hours", "74 minutes"), (90, "18 days", "12 hours")],
)
def test_an_automatic_renewal_raises_no_warning_and_a_failed_one_does(
    certs: Certs, monkeypatch: pytest.MonkeyPatch, days: int, warned_with: str, error_with: str
) -> None:
    """Issuers renew when a third of the lifetime is left."""
    certs.make(nodes=["n1"], days=days)
    watch = watching(certs)
    expiry = watch.expiries()["node"]

    def logged_with(left_s: float) -> list[tuple[str, str]]:
        monkeypatch.setattr(time, "time", lambda: expiry.at_s - left_s)
        with capture_logs() as logs:
            watch.check_files()
        return [
            (each["log_level"], each["reason"].split(" in ")[-1].split(",")[0]) for each in logs
        ]

    assert logged_with(0.99 * expiry.lifetime_s) == logged_with(0.3 * expiry.lifetime_s) == []
    assert watch.warnings() == []
    assert logged_with(0.21 * expiry.lifetime_s) == [("warning", warned_with)]
    assert len(watch.warnings()) == 1
    assert logged_with(min(0.0499 * expiry.lifetime_s, 43_200)) == [("error", error_with)]


def test_new_certificates_are_reloaded_and_broken_ones_are_rejected(certs: Certs) -> None:
    watch = watching(certs)
    with capture_logs() as logs:
        certs.make(nodes=["n1"])
        watch.check_files()
        (certs.folder / "n1.key").write_text("nonsense")
        for _ in range(4):
            watch.check_files()
    assert events(logs) == [
        ("info", "new certificates are in use"),
        ("error", "new certificates cannot be used: the last good ones stay in use"),
    ]
    assert watch.warnings()[0].startswith("new certificates cannot be used: ")
    with capture_logs() as logs:
        certs.make(nodes=["n1"])
        watch.check_files()
    assert events(logs) == [("info", "new certificates are in use")]
    assert watch.warnings() == []


def test_a_briefly_mismatched_certificate_and_key_log_no_error(certs: Certs) -> None:
    watch, old_key = watching(certs), certs.read("n1.key")
    certs.make(nodes=["n1"])
    new_key = certs.read("n1.key")
    with capture_logs() as logs:
        (certs.folder / "n1.key").write_bytes(old_key)
        watch.check_files()
        (certs.folder / "n1.key").write_bytes(new_key)
        watch.check_files()
    assert events(logs) == [("info", "new certificates are in use")]


def test_a_node_refuses_a_user_certificate(certs: Certs) -> None:
    with pytest.raises(ConfigurationError, match=r"ada\.pem is not a node certificate"):
        CertificateMonitor(certs.files("ada"), "1.3", "n1")


def test_a_world_readable_key_causes_a_warning(certs: Certs) -> None:
    watch, key = watching(certs), certs.folder / "n1.key"
    assert watch.warnings() == []
    key.chmod(0o644)
    assert watch.warnings() == [f"all users of its machine can read the key {key}: chmod 600 {key}"]


def test_a_fresh_intermediate_ca_does_not_hide_an_expiring_root_from_the_metrics() -> None:
    own = CertificateExpiry("n1.pem", DAY_S, DAY_S)
    intermediate = CertificateExpiry("n1.pem", 7 * DAY_S, 7 * DAY_S, "CN=intermediate")
    root = CertificateExpiry("ca.pem", 20 * DAY_S, 3650 * DAY_S, "CN=root")
    assert by_label([own, intermediate, root], "node", "ca") == {"node": own, "ca": root}
