"""How long `kvstore get`, `put` and `delete` take as whole processes, beside `python -c pass`.

    python -m benchmarks.commands [--rounds N]

Three nodes on this machine, without TLS and then with it. Each round runs the bare interpreter
before every command, and the table has the medians of these ratios, by the wall clock.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from benchmarks.report import markdown_table, middle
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
SECURE_COMMANDS: Final = ("put key value", "get key", _HANDSHAKE)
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


def main(arguments: Sequence[str] | None = None) -> None:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--rounds", type=int, default=21, help="(21)")
    rounds = parser.parse_args(arguments).rounds
    with LocalCluster(nodes=3) as cluster:
        rows = _measure(cluster, COMMANDS, rounds)
    with LocalCluster(nodes=3, secure=True) as cluster:
        rows += _measure(cluster, SECURE_COMMANDS, rounds)
    print(markdown_table(("", "ms", "times `python -c pass`"), rows))


def _measure(cluster: LocalCluster, commands: Sequence[str], rounds: int) -> list[Sequence[str]]:
    program = str(Path(sys.executable).with_name("kvstore"))
    environment, tls = os.environ | {"KVSTORE_ENDPOINTS": cluster.endpoints}, cluster.tls
    if tls is not None:
        files = {"CA": tls.ca, "CERT": tls.cert, "KEY": tls.key}
        environment |= {f"KVSTORE_TLS_{name}": str(path) for name, path in files.items()}
    pairs: dict[str, list[tuple[float, float]]] = {each: [] for each in commands}
    for _ in range(rounds):
        for command, found in pairs.items():
            bare_s = _took_s((sys.executable, "-c", "pass"), environment)
            is_bare = command == _HANDSHAKE
            line = (sys.executable, "-c", _SHAKE_HANDS) if is_bare else (program, *command.split())
            found.append((_took_s(line, environment), bare_s))
    return [
        (
            command if tls is None else f"{command}, with TLS",
            f"{middle([1000 * took_s for took_s, _ in found]):.0f}",
            f"{middle([took_s / bare_s for took_s, bare_s in found]):.1f}",
        )
        for command, found in pairs.items()
    ]


def _took_s(line: Sequence[str], environment: Mapping[str, str]) -> float:
    began_s = time.perf_counter()
    subprocess.run(line, input=b"value", stdout=subprocess.DEVNULL, env=environment, check=True)
    return time.perf_counter() - began_s


if __name__ == "__main__":
    main()
