"""Gateways, mirrors and backups warn of the certificates that they use."""

import ssl
import time
from pathlib import Path

import pytest

from kvstore.cli.service_certificates import ServiceCertificates
from kvstore.security.expiry import DAY_S, LIFETIME_METRIC, METRIC
from kvstore.security.tls import Tls
from tests.support.certs import Certs

VERSION_3 = b"\xa0\x03\x02\x01\x02"
"""The version field of an X.509 certificate, in DER."""


def days_left(watched: ServiceCertificates) -> dict[str, int]:
    samples = [line.split('"') for line in watched.lines() if line.startswith(METRIC)]
    return {label: round((float(rest[1:]) - time.time()) / DAY_S) for _, label, rest in samples}


def test_a_service_without_tls_has_no_metric() -> None:
    assert list(ServiceCertificates({"client": None}, print).lines()) == []


def test_the_metric_has_each_certificate_and_ca(certs: Certs) -> None:
    node = certs.files("n1")
    listen = Tls(certs.folder / "n1.pem", node.cert, node.key)
    files = {"client": certs.files("ada"), "target": certs.files(), "listen": listen}
    expected = {"client": 90, "client ca": 3650, "target ca": 3650, "listen": 90}
    assert days_left(ServiceCertificates(files, print)) == expected


def test_a_fresh_certificate_of_a_day_reports_its_lifetime_and_no_warning(certs: Certs) -> None:
    certs.make_old(users=["ada"], days_left=1, lifetime_days=1)
    warnings: list[str] = []
    watched = ServiceCertificates({"client": certs.files("ada")}, warnings.append)
    watched.check()
    assert warnings == []
    assert f'{LIFETIME_METRIC}{{certificate="client"}} 86400.0' in list(watched.lines())


def test_the_warning_lasts_until_usable_files_replace_the_certificate(certs: Certs) -> None:
    certs.make_old(users=["ada"], days_left=20)
    warnings: list[str] = []
    watched = ServiceCertificates({"client": certs.files("ada")}, warnings.append)
    watched.check()
    watched.check()
    assert len(warnings) == 1
    assert f"{certs.folder / 'ada.pem'} expires in 19 days" in warnings[0]

    old_key = certs.read("ada.key")
    certs.make(users=["ada"], days=365)
    new_key = certs.read("ada.key")
    (certs.folder / "ada.key").write_bytes(old_key)
    assert days_left(watched)["client"] == 20
    (certs.folder / "ada.key").unlink()
    (certs.folder / "ada.key").write_bytes(new_key)
    assert days_left(watched)["client"] == 365


def test_a_service_that_has_only_a_ca_warns_of_it(
    certs: Certs, monkeypatch: pytest.MonkeyPatch
) -> None:
    warnings: list[str] = []
    watched = ServiceCertificates({"client": certs.files()}, warnings.append)
    later_s = time.time() + 3630 * DAY_S
    monkeypatch.setattr(time, "time", lambda: later_s)
    watched.check()
    assert len(warnings) == 1
    assert warnings[0].startswith("the CA certificate 'CN=kvstore CA' in")


def test_a_ca_file_that_only_openssl_can_read_stops_no_service(tmp_path: Path) -> None:
    certs = Certs(tmp_path)
    trusted = certs.read("ca.pem").replace(b" CERTIFICATE-", b" TRUSTED CERTIFICATE-")
    (certs.folder / "ca.pem").write_bytes(trusted)
    assert days_left(ServiceCertificates({"client": certs.files("ada")}, print)) == {}


def test_a_ca_of_x509_version_2_stops_no_service(tmp_path: Path) -> None:
    certs = Certs(tmp_path)
    der = ssl.PEM_cert_to_DER_cert(certs.read("ca.pem").decode())
    old = ssl.DER_cert_to_PEM_cert(der.replace(VERSION_3, VERSION_3[:-1] + b"\x01", 1))
    (certs.folder / "ca.pem").write_bytes(certs.read("ca.pem") + old.encode())
    assert days_left(ServiceCertificates({"client": certs.files()}, print)) == {}


def test_an_old_ca_with_a_negative_serial_number_causes_no_python_warning(
    tmp_path: Path, recwarn: pytest.WarningsRecorder
) -> None:
    """The bundles of operating systems have such CAs, and the warning would break a JSON log."""
    certs = Certs(tmp_path)
    der = ssl.PEM_cert_to_DER_cert(certs.read("ca.pem").decode())
    start = der.index(VERSION_3) + len(VERSION_3) + 2  # after the serial number's tag and length
    old = ssl.DER_cert_to_PEM_cert(der[:start] + b"\x81" + der[start + 1 :])
    (certs.folder / "ca.pem").write_bytes(certs.read("ca.pem") + old.encode())
    assert days_left(ServiceCertificates({"client": certs.files()}, print)) == {"client ca": 3650}
    assert list(recwarn) == []
