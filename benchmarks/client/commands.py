"""Measures `kvstore get`, `put` and `delete` as whole processes, relative to `python -c pass`.

Runs three local nodes: without TLS, with a user's certificate, and with a token. Each round runs
the bare interpreter before every command. The table has the median ratios of wall-clock time.
"""

import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import LocalCluster

COMMANDS: Final = (
    "put key value",
    "put other -",
    "put key value --ttl 30m",
    "get key",
    "get key --output json",
    "get key other",
    "delete key",
    "put key value --if-absent",
    "put key value --if-value value --previous",
)
_HANDSHAKE: Final = "a bare handshake"
_PROGRAM: Final = str(Path(sys.executable).with_name("kvstore"))
_SHAKE_HANDS: Final = """
import os, socket, ssl
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname = False
context.set_ecdh_curve("prime256v1")
context.load_verify_locations(os.environ["KVSTORE_TLS_CA"])
context.load_cert_chain(os.environ["KVSTORE_TLS_CERT"], os.environ["KVSTORE_TLS_KEY"])
host, port = os.environ["KVSTORE_ENDPOINTS"].split(",")[0].split(":")
context.wrap_socket(socket.create_connection((host, int(port))))
"""


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("commands", __doc__)
    parser.add_argument("--rounds", type=int, default=21, help="runs per command (21)")
    args = parser.parse_args(arguments)
    rounds = args.rounds
    with LocalCluster(nodes=3) as cluster:
        plain = _measure(COMMANDS, {"KVSTORE_ENDPOINTS": cluster.endpoints}, rounds)
    with LocalCluster(nodes=3, secure=True) as cluster:
        variables = _with_certificate(cluster)
        certified = _measure((*COMMANDS, _HANDSHAKE), variables, rounds)
        by_token = _measure(COMMANDS, _with_token(cluster.data_dir, variables), rounds)
    columns = (plain, certified, by_token)
    rows = [(name, *(each.get(name, "") for each in columns)) for name in certified]
    heads = ("times `python -c pass`", "without TLS", "with a certificate", "with a token")
    table = markdown_table(heads, rows)
    write_report(args.name, "Commands as whole processes", machine_info() | vars(args), table)


def _with_certificate(cluster: LocalCluster) -> dict[str, str]:
    """Returns the environment variables with which the cluster's admin connects."""
    tls = cluster.tls
    assert tls is not None
    files = {"CA": tls.ca, "CERT": tls.cert, "KEY": tls.key}
    variables = {f"KVSTORE_TLS_{name}": str(path) for name, path in files.items()}
    return variables | {"KVSTORE_ENDPOINTS": cluster.endpoints}


def _with_token(folder: Path, admin: Mapping[str, str]) -> dict[str, str]:
    """Adds a user with a token, and returns the environment that selects its client config."""
    for command in (
        "role set all --read= --write=",
        "user add ada",
        "user grant ada all",
        "user token ada",
    ):
        printed = subprocess.check_output((_PROGRAM, *command.split()), env=os.environ | admin)
    (folder / "ada.token").write_bytes(printed)
    (folder / "client.toml").write_text(
        f'endpoints = "{admin["KVSTORE_ENDPOINTS"]}"\n'
        f'tls-ca = "{admin["KVSTORE_TLS_CA"]}"\n'
        f'token-file = "{folder / "ada.token"}"\n'
    )
    return {"KVSTORE_CLIENT_CONFIG": str(folder / "client.toml")}


def _measure(commands: Sequence[str], variables: Mapping[str, str], rounds: int) -> dict[str, str]:
    """Returns the median ratio and duration of each command, as a table cell."""
    environment = os.environ | variables
    pairs: dict[str, list[tuple[float, float]]] = {each: [] for each in commands}
    for _ in range(rounds):
        for command, found in pairs.items():
            bare_s = _took_s((sys.executable, "-c", "pass"), environment)
            is_bare = command == _HANDSHAKE
            line = (sys.executable, "-c", _SHAKE_HANDS) if is_bare else (_PROGRAM, *command.split())
            found.append((_took_s(line, environment), bare_s))
    return {
        command: f"{median_or_zero([took_s / bare_s for took_s, bare_s in found]):.1f}"
        f" ({median_or_zero([1000 * took_s for took_s, _ in found]):.0f} ms)"
        for command, found in pairs.items()
    }


def _took_s(line: Sequence[str], environment: Mapping[str, str]) -> float:
    began_s = time.perf_counter()
    subprocess.run(line, input=b"value", stdout=subprocess.DEVNULL, env=environment, check=True)
    return time.perf_counter() - began_s
