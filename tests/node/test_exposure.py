"""A node serves other machines without a login only if its settings say so."""

import asyncio
import re
import shlex
from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest
import yaml

from kvstore.cli.commands import parser_of
from kvstore.cli.process.serve import add_serve, settings_from
from kvstore.cluster.ids import NodeId
from kvstore.errors import ConfigurationError
from kvstore.security.requirements import SecurityRequirements
from kvstore.server.node import inheritance
from kvstore.server.node.datadir.identity import Identity
from kvstore.server.node.inheritance import SecurityInheritance
from kvstore.server.node.lifecycle import start_node
from kvstore.server.node.process import real_dependencies
from kvstore.server.node.settings.settings_sources import load_settings
from kvstore.system.real import SystemClock

ROOT = Path(__file__).parents[2]
PUBLIC = "0.0.0.0:7001"
TLS = {"tls_ca": "ca.pem", "tls_cert": "n1.pem", "tls_key": "n1.key"}
NODES = "n1=127.0.0.1:1,n2=127.0.0.1:2"
FOUNDS = {"initial_nodes": NODES}
JOINS = ({"join": "127.0.0.1:2"}, FOUNDS | {"rejoin": True}, FOUNDS | {"auto_join": True})
OPEN, SECURE = SecurityRequirements("required", "off"), SecurityRequirements("required", "on")


class Surroundings:
    """A node's data and peers, which exist only as what they say about logins."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.recorded: SecurityRequirements | None = None
        self.peer: SecurityRequirements | None = None

    def identity(self, *_arguments) -> Identity | None:
        return self.recorded and Identity(NodeId("n1"), "cluster", requirements=self.recorded)

    def settings(self, **flags):
        own = {"node_id": "n1", "listen": PUBLIC, "data_dir": self.folder / "data"}
        return load_settings(own | flags, environment={})

    def dependencies(self):
        def bind(listen: str):
            raise AssertionError(f"the node has bound {listen}")

        return replace(real_dependencies(asyncio.get_running_loop(), SystemClock(), {}), bind=bind)

    async def verdict(self, settings) -> str:
        try:
            doubt = await SecurityInheritance(settings, self.dependencies()).check_exposure()
        except ConfigurationError as refusal:
            return "refuses" if "--allow-anonymous" in str(refusal) else str(refusal)
        return "waits" if doubt else "starts"


@pytest.fixture
def around(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Surroundings:
    async def requirements_at(_self, _address: str) -> SecurityRequirements | None:
        return surroundings.peer

    surroundings = Surroundings(tmp_path)
    monkeypatch.setattr(inheritance, "read_identity", surroundings.identity)
    monkeypatch.setattr(SecurityInheritance, "_requirements_at", requirements_at)
    return surroundings


async def test_a_node_outside_loopback_needs_logins_or_consent(around: Surroundings) -> None:
    for start, tls in product((FOUNDS, *JOINS), ({}, TLS | {"tls": "optional"})):
        for flags, expected in (
            ({}, "refuses"),
            ({"allow_anonymous": False}, "refuses"),
            ({"listen": "[::]:7001"}, "refuses"),
            ({"listen": "10.0.0.1:7001"}, "refuses"),
            ({"allow_anonymous": True}, "starts"),
            ({"auth": "off"}, "starts"),
            ({"listen": "127.0.0.2:7001"}, "starts"),
            ({"listen": "[::1]:7001"}, "starts"),
            ({"listen": "localhost:7001"}, "starts"),
        ):
            settings = around.settings(**start, **tls, **flags)
            assert await around.verdict(settings) == expected, (start, tls, flags)


async def test_a_node_with_a_certificate_needs_logins_from_somewhere(around: Surroundings) -> None:
    states = (None, OPEN, SECURE)
    for start, around.recorded, around.peer in product((FOUNDS, *JOINS), states, states):
        known = {around.recorded, around.peer} - {None}
        if SECURE in known:
            expected = "starts"
        else:
            expected = "waits" if start in JOINS and not known else "refuses"
        assert await around.verdict(around.settings(**start, **TLS)) == expected, (start, known)
        assert await around.verdict(around.settings(**start, **TLS, auth="on")) == "starts"


@pytest.mark.parametrize("start", [FOUNDS, *JOINS])
async def test_a_refused_node_has_bound_no_port_and_written_nothing(around, start) -> None:
    with pytest.raises(ConfigurationError, match="KVSTORE_ALLOW_ANONYMOUS=true"):
        await start_node(around.settings(**start), around.dependencies())
    assert not any(around.folder.iterdir())


@pytest.mark.parametrize(
    ("peer", "outcome", "message"),
    [(OPEN, ConfigurationError, "requires none so far"), (SECURE, AssertionError, "has bound")],
)
async def test_a_joining_node_waits_for_its_cluster_before_it_binds_or_writes(
    around, monkeypatch, peer, outcome, message
) -> None:
    async def start_peer(_self, _reason: str) -> None:
        around.peer = peer

    monkeypatch.setattr(inheritance.JoinPauses, "wait", start_peer)
    settings = around.settings(**JOINS[0], **TLS, advertise="127.0.0.1:1")
    with pytest.raises(outcome, match=message):
        await start_node(settings, around.dependencies())
    assert not any(around.folder.iterdir())


async def test_a_node_that_auto_join_has_made_a_founder_does_not_wait(around) -> None:
    settings = around.settings(**FOUNDS, **TLS, auto_join=True)
    with pytest.raises(ConfigurationError, match="Add --auth on"):
        await SecurityInheritance(settings, around.dependencies()).settle_exposure()


async def test_no_example_starts_a_node_that_would_refuse(around: Surroundings) -> None:
    pages = "".join(page.read_text() for page in ROOT.glob("docs/operate/*.md"))
    (security,) = re.findall(r"security\.toml.*\n\n```toml\n([^`]+)", pages)
    files = {"/etc/kvstore/security.toml": around.folder / "security.toml"}
    files["/etc/kvstore/security.toml"].write_text(security)
    text = (pages + add_serve.__doc__).replace("\\\n", "")
    lines = re.findall(r"^ *(?:\$ )?kvstore serve (--node-id .*)", text, re.MULTILINE)
    assert len(lines) > 10
    examples = [
        settings_from(parser_of("serve").read([str(files.get(w, w)) for w in shlex.split(line)]))
        for line in lines
    ]
    examples.append(load_settings({"data_dir": "data"}, ROOT / "deploy/systemd/kvstore.toml"))
    services = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
    variables = services["n1"]["environment"] | {"KVSTORE_VALUE_BYTES_MAX": ""}
    own = {"listen": PUBLIC, "data_dir": "data", **FOUNDS}
    examples.append(load_settings(own, environment=variables))
    for settings in examples:
        around.peer = SECURE if settings.join and settings.tls_files else None
        assert await around.verdict(settings) == "starts", settings


async def test_a_name_is_local_only_if_all_its_addresses_are(around, monkeypatch) -> None:
    async def resolve_host(_name: str) -> list[str]:
        return ["127.0.1.1", "10.0.0.1"]

    monkeypatch.setattr(inheritance, "resolve_host", resolve_host)
    assert await around.verdict(around.settings(**FOUNDS, listen="db1:7001")) == "refuses"
