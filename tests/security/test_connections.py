"""TLS connections: which are accepted, and that each rejection explains what to do."""

import asyncio
import os
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import grpc.aio
import pytest
from structlog.testing import capture_logs

from kvstore.errors import ConfigurationError
from kvstore.local.health import HealthProbe
from kvstore.net.http2 import serving
from kvstore.net.http2.connecting import connect
from kvstore.net.http2.handler import Handler
from kvstore.security import certificates
from kvstore.security.caller import Caller
from kvstore.security.tls import Tls, TlsCredentials
from kvstore.security.tls_contexts import peer_certificate_validity_s
from kvstore.server.service.peer.peer_service import ROUNDS
from kvstore.server.service.rpc import handshakes, listener
from tests.net.http2.support import OPTIONS, path
from tests.service.local_server import LocalServer, link_of, open_raw_connection, read_until_closed
from tests.support.certs import Certs
from tests.support.waiting import until


class IdentityServer(LocalServer):
    """A node's server that also records the identity of each caller."""

    def __init__(self, tls: TlsCredentials | None) -> None:
        self.callers: list[Caller] = []
        who = Handler(self._who, bytes, bytes)
        super().__init__(more=[{path("Who"): who, ROUNDS.path: who}], tls=tls)

    async def _who(self, request: bytes, context: Any) -> bytes:
        self.callers.append(context.caller)
        return request


async def direct_identity(port: IdentityServer, tls: TlsCredentials | None) -> Caller:
    """Calls with kvstore's own client, and returns the caller's identity as the node sees it."""
    dialer = port.dialer(tls)
    try:
        link = await link_of(dialer)
        assert await link.unary(path("Who"), b"me", 20, bytes) == b"me"
        return port.callers.pop()
    finally:
        await dialer.close()


async def direct_error(port: IdentityServer, tls: TlsCredentials | None) -> str:
    """Returns why kvstore's own client fails to connect with these credentials."""
    dialer = port.dialer(tls)
    try:
        assert not await dialer.connected(20)
        return dialer.problem
    finally:
        await dialer.close()


def grpcio_channel(port: IdentityServer, files: Tls | None) -> grpc.aio.Channel:
    """Returns a grpcio channel to `port`."""
    if files is None:
        return grpc.aio.insecure_channel(port.address, options=OPTIONS)
    key, cert = (each and Path(each).read_bytes() for each in (files.key, files.cert))
    credentials = grpc.ssl_channel_credentials(
        Path(files.ca).read_bytes(), key or None, cert or None
    )
    return grpc.aio.secure_channel(port.address, credentials, options=OPTIONS)


async def grpcio_identity(port: IdentityServer, files: Tls | None) -> Caller:
    async with grpcio_channel(port, files) as channel:
        assert await channel.unary_unary(path("Who"))(b"me", timeout=20) == b"me"
    return port.callers.pop()


async def grpcio_error(port: IdentityServer, files: Tls | None) -> str:
    async with grpcio_channel(port, files) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary(path("Who"))(b"me", timeout=20)
    assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
    return str(caught.value.details())


@pytest.fixture
async def secure(certs: Certs) -> AsyncIterator[IdentityServer]:
    """The server of n1, which requires TLS."""
    async with IdentityServer(certs.of("n1")) as port:
        yield port


@pytest.fixture
async def plain() -> AsyncIterator[IdentityServer]:
    async with IdentityServer(None) as port:
        yield port


@pytest.mark.parametrize(
    ("name", "user", "node"), [(None, None, None), ("ada", "ada", None), ("n2", None, "n2")]
)
async def test_a_caller_is_identified_by_its_certificate(
    secure: IdentityServer, certs: Certs, name: str | None, user: str | None, node: str | None
) -> None:
    for caller in (
        await direct_identity(secure, certs.of(name)),
        await grpcio_identity(secure, certs.files(name)),
    ):
        assert (caller.user, caller.node, caller.is_encrypted) == (user, node, True)
        assert caller.peer.startswith("[127.0.0.1]:")


async def test_a_node_is_accepted_at_an_address_that_its_certificate_lacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(certificates, "_LOCAL_HOSTS", ())
    certs = Certs(tmp_path)
    async with IdentityServer(certs.of("n1")) as port:
        assert (await direct_identity(port, certs.of(None))).is_encrypted


async def test_a_caller_without_tls_is_told_which_flag_to_pass(secure: IdentityServer) -> None:
    advice = "this node takes encrypted connections only: give --tls-ca"
    assert advice in await direct_error(secure, None)
    assert await grpcio_error(secure, None)
    assert not secure.callers


async def test_a_caller_with_tls_is_told_that_the_node_has_none(
    plain: IdentityServer, certs: Certs
) -> None:
    advice = "the node does not speak TLS: start it with --tls-cert, --tls-key and --tls-ca, or"
    assert advice in await direct_error(plain, certs.of())
    assert await grpcio_error(plain, certs.files())


async def test_a_node_of_another_ca_is_rejected(secure: IdentityServer, strangers: Certs) -> None:
    said = await direct_error(secure, strangers.of())
    assert "the certificate of the node was not signed by a CA in the file of --tls-ca" in said
    assert await grpcio_error(secure, strangers.files())


async def test_a_user_of_another_ca_is_rejected(
    secure: IdentityServer, certs: Certs, strangers: Certs
) -> None:
    mixed = Tls(certs.files().ca, *(strangers.folder / f"ada.{each}" for each in ("pem", "key")))
    said = await direct_error(secure, TlsCredentials(mixed))
    assert "the node does not accept the certificate given here: another CA has signed it" in said
    assert await grpcio_error(secure, mixed)


async def test_an_expired_certificate_is_reported_as_expired(tmp_path: Path) -> None:
    own = Certs(tmp_path)
    own.make_expired(nodes=["n1"], users=["ada"])
    async with IdentityServer(own.of("n1")) as port:
        assert "the certificate of the node has expired: renew it" in await direct_error(
            port, own.of()
        )
        assert await grpcio_error(port, own.files())
    async with IdentityServer(own.of("n2")) as port:
        said = await direct_error(port, own.of("ada"))
        assert "the certificate given here has expired, says the node: renew it" in said
        assert await grpcio_error(port, own.files("ada"))


def test_a_user_certificate_may_be_valid_since_the_year_1() -> None:
    """Go issues such a certificate if its template has no NotBefore. `cryptography` cannot."""
    times = {"notBefore": "Jan  1 00:00:00 1 GMT", "notAfter": "Jan  1 00:00:00 2030 GMT"}
    connection: Any = SimpleNamespace(getpeercert=lambda: times)
    assert peer_certificate_validity_s(connection) == (0, 1_893_456_000)


async def test_a_server_of_the_same_ca_that_is_not_a_node_is_rejected(
    certs: Certs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(certificates, "NODE_URI_PREFIX", "https://example.org/")
    certs.make(nodes=["web"])
    async with IdentityServer(certs.of("web")) as port:
        said = await direct_error(port, certs.of())
        assert "the certificate there is not a node's: it lacks a name of the form" in said
        assert (
            await grpcio_identity(port, certs.files("ada"))
        ).user == "ada"  # grpcio checks host names


async def test_a_user_certificate_cannot_impersonate_a_node(certs: Certs) -> None:
    async with IdentityServer(certs.of("ada")) as port:
        said = await direct_error(port, certs.of())
        assert "the certificate there is not a node's: it lacks a name of the form" in said
        assert await grpcio_error(port, certs.files())


@pytest.mark.parametrize(("name", "may"), [(None, False), ("ada", False), ("n2", True)])
async def test_only_nodes_take_part_in_consensus(
    secure: IdentityServer, certs: Certs, name: str | None, may: bool
) -> None:
    async with grpcio_channel(secure, certs.files(name)) as channel:
        call = channel.unary_unary(ROUNDS.path)(b"a vote", timeout=20)
        if may:
            assert await call == b"a vote"
        else:
            with pytest.raises(grpc.aio.AioRpcError, match="only nodes of the cluster may call"):
                await call
    assert bool(secure.callers) is may


async def test_optional_tls_accepts_plaintext_and_encrypted_connections(certs: Certs) -> None:
    async with IdentityServer(certs.of("n1", is_optional=True)) as port:
        assert (await direct_identity(port, None)).is_encrypted is False
        assert (await direct_identity(port, certs.of("n2"))).node == "n2"
        assert (await grpcio_identity(port, None)).is_encrypted is False
        assert (await grpcio_identity(port, certs.files("ada"))).user == "ada"


async def test_optional_tls_warns_of_plaintext_connections(certs: Certs) -> None:
    async with IdentityServer(certs.of("n1", is_optional=True)) as port:
        plain, encrypted = port.dialer(), port.dialer(certs.of("ada"))
        await link_of(plain)
        await link_of(encrypted)
        said = "TLS is optional; not encrypted: 1 of 2 connections, from [127.0.0.1]"
        assert port.server.warnings() == [said]
        await plain.close()
        await until(lambda: "all connections are encrypted" in port.server.warnings()[0])
        await encrypted.close()


async def test_rejected_callers_are_logged_once(
    secure: IdentityServer, certs: Certs, strangers: Certs
) -> None:
    mixed = Tls(certs.files().ca, *(strangers.folder / f"ada.{each}" for each in ("pem", "key")))
    with capture_logs() as logs:
        for tls in (TlsCredentials(mixed), None, None):
            await direct_error(secure, tls)
    assert [each["event"] for each in logs] == ["a caller is rejected"]
    assert "the certificate of the caller was not signed by a CA in" in logs[0]["reason"]


async def test_a_caller_with_optional_tls_uses_plaintext_only_if_the_node_has_no_tls(
    plain: IdentityServer, secure: IdentityServer, certs: Certs, strangers: Certs
) -> None:
    assert (await direct_identity(plain, certs.of("n2", is_optional=True))).is_encrypted is False
    assert (await direct_identity(secure, certs.of("n2", is_optional=True))).node == "n2"
    assert "was not signed by a CA" in await direct_error(secure, strangers.of(is_optional=True))


@pytest.mark.parametrize("serves", [False, True])
async def test_a_health_check_uses_plaintext_only_if_tls_is_optional_and_the_node_has_none(
    plain: IdentityServer, secure: IdentityServer, certs: Certs, strangers: Certs, serves: bool
) -> None:
    async def check(port: IdentityServer, tls: Tls) -> bool | None:
        await port.server.set_serving(serving=serves)
        return await asyncio.to_thread(HealthProbe(tls).check, port.address, 20)

    assert await check(plain, certs.files()) is None
    assert await check(plain, certs.files(is_optional=True)) is serves
    assert await check(secure, certs.files(is_optional=True)) is serves
    async with IdentityServer(certs.of("n1", is_optional=True)) as either:
        assert await check(either, strangers.files(is_optional=True)) is None


@contextmanager
def speaking(certs: Certs, version: ssl.TLSVersion) -> Iterator[ssl.SSLContext]:
    context = ssl.create_default_context(cafile=str(certs.folder / "ca.pem"))
    context.minimum_version = context.maximum_version = version
    yield context


async def test_tls_1_2_is_opt_in_and_older_versions_are_refused(
    secure: IdentityServer, certs: Certs
) -> None:
    async def speak(port: IdentityServer, version: ssl.TLSVersion) -> str | None:
        with speaking(certs, version) as context:
            _reader, writer = await asyncio.open_connection("127.0.0.1", port.port, ssl=context)
            found = writer.get_extra_info("ssl_object").version()
            writer.close()
            return str(found)

    assert await speak(secure, ssl.TLSVersion.TLSv1_3) == "TLSv1.3"
    with pytest.raises(ssl.SSLError, match=r"(?i)alert protocol version"):
        await speak(secure, ssl.TLSVersion.TLSv1_2)
    async with IdentityServer(TlsCredentials(certs.files("n1"), "1.2")) as port:
        assert await speak(port, ssl.TLSVersion.TLSv1_2) == "TLSv1.2"
        with pytest.raises(ssl.SSLError), pytest.warns(DeprecationWarning, match="TLSv1_1"):
            await speak(port, ssl.TLSVersion.TLSv1_1)


async def test_large_messages_arrive_whole(secure: IdentityServer, certs: Certs) -> None:
    dialer = secure.dialer(certs.of())
    link = await link_of(dialer)
    messages = [os.urandom(size) for size in (0, 1, 16_383, 16_384, 16_385, 3 << 20, 9 << 20)]
    answers = [link.unary(path("Echo"), each, 60, bytes) for each in messages]
    assert await asyncio.gather(*answers) == messages
    await dialer.close()


async def test_a_response_stream_over_tls_is_not_sent_far_ahead_of_its_reader(
    secure: IdentityServer, certs: Certs
) -> None:
    dialer = secure.dialer(certs.of())
    link = await link_of(dialer)
    endless = link.read_stream(path("Endless"), b"", bytes)
    for _ in range(20):
        assert await endless.read() == bytes(1 << 20)
    assert secure.service.written < 200
    endless.cancel()
    await dialer.close()


async def test_garbage_ends_a_connection_and_nothing_else(
    secure: IdentityServer, certs: Certs
) -> None:
    for said in (b"\x16", b"\x16\x03\x01\xff\xff" + os.urandom(4000), b"GET / HTTP/1.1\r\n\r\n"):
        reader, writer = await open_raw_connection(secure)
        writer.write(said)
        writer.write_eof()
        await read_until_closed(reader)
        writer.close()
    assert (await direct_identity(secure, certs.of("ada"))).user == "ada"


async def test_a_busy_node_distinguishes_peers_from_clients_before_their_handshakes(
    secure, certs, monkeypatch
):
    monkeypatch.setattr(handshakes, "WAIT_S_MAX", 60)
    queue = secure.server._handshakes
    assert await queue.acquire(is_peer=False)
    dial = partial(connect, secure.address, 20, tls=certs.of("n2"))
    dialing = [asyncio.create_task(dial(is_peer=is_peer)) for is_peer in (True, False, False)]
    await until(lambda: (len(queue._peers), len(queue._clients)) == (1, 2))
    queue.release()
    for link in await asyncio.gather(*dialing):
        link.disconnect("the test is over")


async def test_a_stalled_tls_handshake_times_out(secure: IdentityServer, certs: Certs) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(serving, "_HANDSHAKE_TIMEOUT_S", 0.05)
        patch.setattr(listener, "_TIMEOUT_S", 0.05)
        for said in (b"", b"\x16", b"\x16\x03\x01\x02\x00\x01"):
            reader, writer = await open_raw_connection(secure)
            writer.write(said)
            await read_until_closed(reader)
            writer.close()
    await until(lambda: not secure.server.links)
    assert (await direct_identity(secure, certs.of())).is_encrypted


async def test_the_ca_can_be_rotated_step_by_step(tmp_path: Path) -> None:
    """Follows the procedure in docs/operate/security.md for a leaked key."""
    old, new = Certs(tmp_path / "old"), Certs(tmp_path / "new")
    both = old.read("ca.pem") + new.read("ca.pem")
    names = [f"{name}.{kind}" for name in ("n1", "ada") for kind in ("key", "pem")]
    new_ca, leaked = new.read("ca.pem"), Certs(tmp_path / "leaked")
    for name in ("ca.pem", *names):
        (leaked.folder / name).write_bytes(old.read(name))
    node, user = old.of("n1"), old.of("ada")
    async with IdentityServer(node) as port:
        (old.folder / "ca.pem").write_bytes(both)
        assert (await direct_identity(port, user)).user == "ada"
        assert (await direct_identity(port, leaked.of("ada"))).user == "ada"
        for name in names:
            (old.folder / name).write_bytes(new.read(name))
            if name.endswith(".pem"):
                assert (await direct_identity(port, user)).user == "ada"
        (old.folder / "ca.pem").write_bytes(new_ca)
        assert (await direct_identity(port, user)).user == "ada"
        assert "was not signed by a CA" in await direct_error(port, leaked.of("ada"))


async def test_changed_certificate_files_apply_from_the_next_connection(tmp_path: Path) -> None:
    own = Certs(tmp_path)
    credentials, caller = own.of("n1"), own.of("ada")
    async with IdentityServer(credentials) as port:
        staying = port.dialer(caller)
        link = await link_of(staying)
        own.make_expired(nodes=["n1"])
        assert "the certificate of the node has expired" in await direct_error(port, caller)
        (tmp_path / "n1.pem").write_text("no certificate")
        assert "the certificate of the node has expired" in await direct_error(port, caller)
        assert "n1.pem" in credentials.problem
        own.make(nodes=["n1"])
        assert (await direct_identity(port, caller)).user == "ada"
        assert credentials.problem == ""
        assert await link.unary(path("Echo"), b"as before", 20, bytes) == b"as before"
        await staying.close()


async def test_a_client_reloads_its_certificate_files_too(tmp_path: Path) -> None:
    own = Certs(tmp_path)
    own.make_expired(users=["ada"])
    caller = own.of("ada")
    async with IdentityServer(own.of("n1")) as port:
        assert "has expired" in await direct_error(port, caller)
        own.make(users=["ada"])
        assert (await direct_identity(port, caller)).user == "ada"


@pytest.mark.parametrize(
    ("files", "said"),
    [
        (("none.pem",), "none.pem: No such file or directory"),
        (("ada.key",), "ada.key has no certificate in PEM form"),
        (("ca.pem", "ada.pem", "n1.key"), "n1.key is not the key of the certificate in .*ada.pem"),
        (("ca.pem", "ada.pem"), "ada.pem has no private key in PEM form: name its file, too"),
        (
            ("ca.pem", "ada.pem", "locked.key"),
            "the key is encrypted, and no password can be entered",
        ),
    ],
)
def test_the_error_for_an_unusable_tls_file_gives_the_reason(
    certs: Certs, tmp_path: Path, files: tuple[str, ...], said: str
) -> None:
    if "locked.key" in files:
        from cryptography.hazmat.primitives import serialization as form

        key = form.load_pem_private_key(certs.read("ada.key"), None)
        locked = key.private_bytes(
            form.Encoding.PEM, form.PrivateFormat.PKCS8, form.BestAvailableEncryption(b"secret")
        )
        (certs.folder / "locked.key").write_bytes(locked)
    with pytest.raises(ConfigurationError, match=said):
        TlsCredentials(Tls(*(certs.folder / name for name in files)))


def test_no_repr_shows_the_private_key(certs: Certs) -> None:
    key = certs.read("ada.key").decode().splitlines()[1]
    for shown in (certs.files("ada"), certs.of("ada"), vars(certs.of("ada"))):
        assert key not in repr(shown)


async def test_a_silent_connection_does_not_delay_shutdown(certs: Certs) -> None:
    async with asyncio.timeout(4):
        async with IdentityServer(certs.of("n1")) as port:
            _reader, writer = await open_raw_connection(port)
            await asyncio.sleep(0.05)
        writer.close()


async def test_a_python_that_cannot_name_x25519_offers_another_single_group(
    secure: IdentityServer, certs: Certs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Debian 12's Python is one. Offering all groups makes a handshake three times as slow."""
    choose, chosen = ssl.SSLContext.set_ecdh_curve, []

    def choose_by_old_names(context: ssl.SSLContext, name: str) -> None:
        if name == "X25519":
            raise ssl.SSLError("unknown group")
        choose(context, name)
        chosen.append(name)

    monkeypatch.setattr(ssl.SSLContext, "set_ecdh_curve", choose_by_old_names)
    assert (await direct_identity(secure, TlsCredentials(certs.files("ada")))).user == "ada"
    assert set(chosen) == {"prime256v1"}
