"""`kvstore certs create`: what it writes, and that other TLS implementations accept it."""

import asyncio
import os
import ssl
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from kvstore.errors import ConfigurationError
from kvstore.security import certificates
from kvstore.security.certificates import (
    create_certificates,
    read_certificate_name,
    read_certificates,
)
from tests.conftest import Command, error_line
from tests.service.local_server import LocalServer
from tests.support.certs import Certs


def test_only_the_owner_reads_keys_whatever_the_umask(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        Certs(tmp_path / "certs")
    finally:
        os.umask(before)
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in tmp_path.rglob("*")}
    assert modes == {
        "certs": 0o700,
        **{f"{name}.key": 0o600 for name in ("ca", "n1", "n2", "ada")},
        **{f"{name}.pem": 0o644 for name in ("ca", "n1", "n2", "ada")},
    }


def test_concurrent_commands_leave_one_ca_and_matching_keys(tmp_path: Path) -> None:
    with ThreadPoolExecutor(4) as pool:
        created_ca = list(pool.map(lambda _: create_certificates(tmp_path, ["n1"]), range(8)))
    assert created_ca.count(True) == 1
    assert {each.name for each in tmp_path.iterdir()} == {"ca.key", "ca.pem", "n1.key", "n1.pem"}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "n1.pem", tmp_path / "n1.key")


def test_openssl_accepts_the_certificates_in_strict_mode(certs: Certs) -> None:
    for name, purpose in (("n1", "sslserver"), ("n1", "sslclient"), ("ada", "sslclient")):
        words = ["openssl", "verify", "-x509_strict", "-purpose", purpose]
        files = ["-CAfile", str(certs.folder / "ca.pem"), str(certs.folder / f"{name}.pem")]
        subprocess.run([*words, *files], check=True, capture_output=True)


async def test_python_accepts_the_certificates_with_strict_verification(certs: Certs) -> None:
    context = ssl.create_default_context(cafile=str(certs.folder / "ca.pem"))
    context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    async with LocalServer(tls=certs.of("n1")) as door:
        for host in ("127.0.0.1", "localhost", "n1"):
            _reader, writer = await asyncio.open_connection(
                "127.0.0.1", door.port, ssl=context, server_hostname=host
            )
            writer.close()


def test_a_user_certificate_is_not_valid_for_a_server(certs: Certs) -> None:
    words = ["openssl", "verify", "-purpose", "sslserver", "-CAfile", certs.folder / "ca.pem"]
    found = subprocess.run([*words, certs.folder / "ada.pem"], capture_output=True, check=False)
    assert found.returncode != 0
    assert read_certificate_name(certs.folder / "ada.pem") is None
    assert read_certificate_name(certs.folder / "n1.pem") == "n1"


def test_an_existing_ca_is_kept_and_signs_new_certificates(tmp_path: Path) -> None:
    assert create_certificates(tmp_path, ["n1"])
    ca, first = (tmp_path / "ca.pem").read_bytes(), (tmp_path / "n1.pem").read_bytes()
    assert not create_certificates(
        tmp_path, ["n1", "n4"], hosts=["kv.example.org", "10.0.0.4"], days=7
    )
    assert (tmp_path / "ca.pem").read_bytes() == ca
    assert (tmp_path / "n1.pem").read_bytes() != first
    week = datetime.now(UTC) + timedelta(days=7)
    assert abs(read_certificates(tmp_path / "n4.pem")[0].not_valid_after_utc - week) < timedelta(
        minutes=1
    )


def test_a_ca_without_its_key_signs_nothing(tmp_path: Path) -> None:
    create_certificates(tmp_path, ["n1"])
    (tmp_path / "ca.key").unlink()
    with pytest.raises(ConfigurationError, match=r"ca\.key: No such file or directory; both files"):
        create_certificates(tmp_path, ["n2"])
    create_certificates(tmp_path / "other", ["n1"])
    (tmp_path / "other" / "ca.key").rename(tmp_path / "ca.key")
    with pytest.raises(ConfigurationError, match=r"ca\.key is not the key of .*ca\.pem"):
        create_certificates(tmp_path, ["n2"])


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ((), "no names were given: pass --nodes n1,n2,n3 or --users NAME"),
        (("--nodes", "../n1"), "'../n1' is not a valid certificate name"),
        (("--nodes", "ca"), "'ca' is not a valid certificate name"),
        (("--nodes", "n1", "--users", "n1"), "n1 is both a node and a user"),
        (("--nodes", "n1", "--hosts", "10.0.0.1:7001"), "without port"),
    ],
)
def test_invalid_names_create_no_files(
    command: Command, tmp_path: Path, words: tuple[str, ...], said: str
) -> None:
    finished = command("certs", "create", str(tmp_path / "certs"), *words)
    assert finished.code == 2
    assert said in error_line(finished)
    assert not (tmp_path / "certs").exists()


def test_certs_create_reports_what_it_has_created(command: Command, tmp_path: Path) -> None:
    finished = command("certs", "create", str(tmp_path), "--nodes", "n1,n2", "--users", "ada")
    assert finished.code == 0
    assert f"made certificates and keys of n1, n2, ada in {tmp_path}" in finished.err
    context = ssl.create_default_context(cafile=str(tmp_path / "ca.pem"))
    context.load_cert_chain(tmp_path / "ada.pem", tmp_path / "ada.key")
    left = read_certificates(tmp_path / "ada.pem")[0].not_valid_after_utc - datetime.now(UTC)
    assert left.days in (364, 365)


@pytest.mark.parametrize("name", ["ada@example.com", "a" * 64])
def test_every_valid_name_of_a_user_gets_a_certificate(certs: Certs, name: str) -> None:
    certs.make(users=[name])
    (made,) = read_certificates(certs.folder / f"{name}.pem")
    names = made.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == [f"kvstore://user/{name}"]
    assert certs.of(name).problem == ""


def make_ca(folder: Path, days: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(certificates, "_CLOCK_SKEW", timedelta(days=9))
        patch.setattr(certificates, "_CA_DAYS", days)
        certificates.CertificateAuthority.generate().write(folder)


def test_an_expired_ca_signs_nothing(tmp_path: Path) -> None:
    make_ca(tmp_path, days=-1)
    with pytest.raises(ConfigurationError, match=r"expired on .* make a new CA"):
        create_certificates(tmp_path, ["n1"])
    assert not (tmp_path / "n1.pem").exists()


@pytest.mark.parametrize(("days", "is_warned"), [("99", False), ("101", True)])
def test_certs_create_warns_if_the_ca_expires_first(
    command: Command, tmp_path: Path, days: str, *, is_warned: bool
) -> None:
    make_ca(tmp_path, days=100)
    result = command("certs", "create", str(tmp_path), "--users", "ada", "--days", days)
    assert ("only until the CA expires" in result.err) == is_warned
