"""The certificates of a secure local cluster, in its `certs` directory, and its first user."""

import shlex
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from kvstore.client.sync.background import BackgroundLoop
from kvstore.local.state import LocalClusterState, LocalNode
from kvstore.security.tls import Tls

FOLDER: Final = "certs"
_TIMEOUT_S: Final = 20.0
_NODE_CERT_SETTINGS: Final = ("tls_cert", "tls_key")
ADMIN: Final = "admin"
"""The name of both the user with all permissions and that user's role."""


def is_secure(state: LocalClusterState) -> bool:
    """Returns whether the cluster was created with its own certificates."""
    return "tls_ca" in state.shape.settings


def issue_certificates(folder: Path, state: LocalClusterState, nodes: Iterable[LocalNode]) -> None:
    """Creates TLS certificates for `nodes` in the cluster's `folder`, and sets them in `state`.

    The first call also creates a CA and the admin's certificate.
    """
    from kvstore.security.certificates import create_certificates  # noqa: PLC0415 - slow to load

    certs, new = folder / FOLDER, list(nodes)
    create_certificates(certs, [node.node_id for node in new], () if is_secure(state) else [ADMIN])
    state.shape.settings["tls_ca"] = str(certs / "ca.pem")
    state.shape.settings.setdefault("auth", "on")
    for node in new:
        node.settings["tls_cert"] = str(certs / f"{node.node_id}.pem")
        node.settings["tls_key"] = str(certs / f"{node.node_id}.key")


def create_admin_user(state: LocalClusterState) -> None:
    """Creates the admin user, authenticating with a node's certificate. Safe to repeat."""
    from kvstore.client.admin.access import UserManager  # noqa: PLC0415
    from kvstore.client.async_client import AsyncClient  # noqa: PLC0415 - slow to load
    from kvstore.security.access import Role  # noqa: PLC0415

    node = next(iter(state.nodes.values()))
    ca = Path(state.shape.settings["tls_ca"])
    tls = Tls(ca, Path(node.settings["tls_cert"]), Path(node.settings["tls_key"]))
    client = AsyncClient(node.address, timeout_s=_TIMEOUT_S, tls=tls)
    users = UserManager(client)

    async def make() -> None:
        await users.set_role(Role(ADMIN, (b"",), (b"",), is_admin=True))
        await users.add(ADMIN)
        await users.grant(ADMIN, ADMIN)

    background = BackgroundLoop()
    try:
        background.run(make())
    finally:
        background.close(client.aclose())


def user_given_settings(node: LocalNode) -> dict[str, str]:
    """Returns the settings that the user gave the node, without its certificate files."""
    return {name: value for name, value in node.settings.items() if name not in _NODE_CERT_SETTINGS}


def tls_of(state: LocalClusterState) -> Tls | None:
    """Returns the TLS settings for clients, or None if the nodes have no certificates."""
    all_settings = (state.shape.settings, *(node.settings for node in state.nodes.values()))
    ca = next((Path(each["tls_ca"]) for each in all_settings if "tls_ca" in each), None)
    if ca is None:
        return None
    if not is_secure(state):
        return Tls(ca)
    return Tls(ca, ca.parent / f"{ADMIN}.pem", ca.parent / f"{ADMIN}.key")


def client_command(words: str, state: LocalClusterState) -> str:
    """Returns `kvstore WORDS` with the options that reach the cluster, for a message."""
    options = ["--endpoints", ",".join(node.address for node in state.nodes.values())]
    if tls := tls_of(state):
        for name, file in {
            "--tls-ca": tls.ca,
            "--tls-cert": tls.cert,
            "--tls-key": tls.key,
        }.items():
            options += [name, str(file)] if file else []
    return f"kvstore {words} {shlex.join(options)}"


def optional_tls_of(state: LocalClusterState) -> Tls | None:
    """Returns client TLS settings that also allow plaintext, for nodes that have no TLS yet."""
    tls = tls_of(state)
    return None if tls is None else replace(tls, is_optional=True)
