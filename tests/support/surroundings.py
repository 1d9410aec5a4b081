"""The client settings of a user who has another cluster: tests hide real ones, and set up false
ones."""

import atexit
import os
import select
import shutil
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvstore.cli.client_file import default_config_path

_VARIABLES = (
    *("ENDPOINTS", "TIMEOUT", "OUTPUT", "CLIENT_CONFIG", "BACKUP"),
    *("TLS_CA", "TLS_CERT", "TLS_KEY", "TOKEN", "TOKEN_FILE"),
)


def hide_client_settings() -> None:
    """Hides the user's client settings from this process and its children, so that no test calls
    the user's cluster. Other programs, such as pip, still find their settings."""
    for name in _VARIABLES:
        os.environ.pop(f"KVSTORE_{name}", None)
    ours = default_config_path().parent
    if ours.exists():
        folder = Path(tempfile.mkdtemp(prefix="kvstore-config-"))
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
        for each in set(ours.parent.iterdir()) - {ours}:
            (folder / each.name).symlink_to(each)
        os.environ["XDG_CONFIG_HOME"] = str(folder)


@contextmanager
def settings_of_another_cluster(folder: Path) -> Iterator[dict[str, str]]:
    """Puts the settings of a secure cluster into the environment, and into a config file in
    `folder`. Yields those variables. Fails if anything connects to that cluster."""
    from kvstore.security.certificates import create_certificates

    certs = folder / "other-certs"
    create_certificates(certs, ["n1"], ["ada"], [], 30)
    (certs / "token").write_text("the token of another cluster")
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.MonkeyPatch.context() as patch:
        settings = {
            "endpoints": f"127.0.0.1:{other.getsockname()[1]}",
            "tls_ca": certs / "ca.pem",
            "tls_cert": certs / "ada.pem",
            "tls_key": certs / "ada.key",
            "token_file": certs / "token",
        }
        patch.setenv("XDG_CONFIG_HOME", str(folder / "other-config"))
        file = default_config_path()
        file.parent.mkdir(parents=True)
        file.write_text("".join(f'{name} = "{value}"\n' for name, value in settings.items()))
        variables = {f"KVSTORE_{name.upper()}": str(value) for name, value in settings.items()}
        variables |= {"KVSTORE_ADVERTISE": settings["endpoints"], "KVSTORE_AUTH": "on"}  # a node's
        for name, value in variables.items():
            patch.setenv(name, value)
        yield variables | {"XDG_CONFIG_HOME": os.environ["XDG_CONFIG_HOME"]}
        assert not select.select([other], [], [], 0)[0], "something has called the other cluster"
