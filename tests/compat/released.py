"""The stored artifacts of each release: its data, backup and expected records.

Only the last release also has its public API and the fields of its JSON output.
"""

import json
import lzma
import os
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

import pytest

from kvstore import LocalCluster, Record

PORTS: Final = range(25_101, 25_105)
"""The ports of the stored clusters' nodes."""
HASHED_BYTES_MIN: Final = 200
"""Keys and values of at least this size appear in records.json as their SHA-256."""
UNLISTED: Final = {b"session/short", b"nightly", b"after-n3"}
"""Keys of the stored clusters that are not in records.json."""


@dataclass(frozen=True, slots=True)
class Release:
    """A release, with its files in the folder that is named after its commit."""

    version: str
    commit: str
    level: int
    """The highest feature level that its nodes know."""

    @property
    def folder(self) -> Path:
        return Path(__file__).parent / self.commit

    def read(self, name: str) -> Any:
        """The content of one of its JSON files."""
        return json.loads((self.folder / f"{name}.json").read_text())

    def records(self) -> dict[str, list[Any]]:
        """By key: value, version, create revision, mod revision, expiry in ms."""
        return self.read("records")["records"]

    def unpack(self, name: str, folder: Path) -> None:
        """Unpacks one of its tar files below `folder`."""
        with tarfile.open(self.folder / f"{name}.tar.xz") as archive:
            # Debian 12's Python has no filters, and later ones warn without one.
            archive.extraction_filter = getattr(tarfile, "data_filter", None)
            archive.extractall(folder)

    @contextmanager
    def cluster_without(
        self, folder: Path, *lost: str, name: str = "cluster"
    ) -> Iterator[LocalCluster]:
        """Like `cluster`, but does not start the `lost` nodes, and does not wait for the others."""
        self.unpack(name, folder)
        with ports_reserved():
            cluster = LocalCluster.attach(folder / "c")
            try:
                for node_id in cluster.node_ids:
                    if node_id not in lost:
                        cluster.start(node_id, wait=False)
                yield cluster
            finally:
                cluster.down()

    @contextmanager
    def cluster(self, folder: Path, name: str = "cluster") -> Iterator[LocalCluster]:
        """Unpacks a stored local cluster below `folder`, and runs it with today's code."""
        self.unpack(name, folder)
        with ports_reserved(), LocalCluster(data_dir=folder / "c") as cluster:
            yield cluster

    def unpack_backup(self, folder: Path) -> Path:
        """Writes the stored backup below `folder`, and returns its path."""
        target = folder / "cluster.backup"
        target.write_bytes(lzma.decompress((self.folder / "cluster.backup.xz").read_bytes()))
        return target


V0_1: Final = Release("0.1.0", "f8b6424", level=0)
V0_2: Final = Release("0.2.0", "6831d8e8", level=1)
V0_3: Final = Release("0.3.0", "c03620b7", level=2)
V0_4: Final = Release("0.4.0", "54ac6a30", level=3)
V0_5: Final = Release("0.5.0", "f60bfaa5", level=4)
V0_6: Final = Release("0.6.0", "95fed051", level=4)
V0_7: Final = Release("0.7.0", "c6796185", level=5)
V0_8: Final = Release("0.8.0", "4e4e037d", level=6)
V0_9: Final = Release("0.9.0", "f76b453c", level=7)
V0_10: Final = Release("0.10.0", "305b061d", level=7)
V0_11: Final = Release("0.11.0", "aebcd7a3", level=8)
V0_12: Final = Release("0.12.0", "32e0b97a", level=8)
V0_13: Final = Release("0.13.0", "728fc633", level=8)
V0_14: Final = Release("0.14.0", "6ba6cf8c", level=8)
V0_15: Final = Release("0.15.0", "ad4bfe4e", level=8)
V0_16: Final = Release("0.16.0", "ca066a17", level=9)
RELEASES: Final = (
    *(V0_1, V0_2, V0_3, V0_4, V0_5, V0_6, V0_7),
    *(V0_8, V0_9, V0_10, V0_11, V0_12, V0_13, V0_14, V0_15, V0_16),
)

RELEASE: Final = {each.commit: each for each in RELEASES}[
    os.environ.get("RELEASED_COMMIT", RELEASES[-1].commit)
]
"""The release that `make test-upgrade` has installed."""
RELEASED: Final = os.environ.get("KVSTORE_RELEASED_PYTHON", "")
"""The interpreter of the environment in which `RELEASE` is installed."""


def for_releases_since(first: Release, *, having: str = "records.json") -> pytest.MarkDecorator:
    """Runs a test with `first`, and with each later release that has recorded the file `having`.

    A release need not record Redis data or a continuous backup if their formats have not changed.
    """
    later = RELEASES[RELEASES.index(first) + 1 :]
    releases = [first, *(each for each in later if (each.folder / having).exists())]
    return pytest.mark.parametrize("release", releases, ids=lambda release: release.version)


for_each_release: Final = for_releases_since(V0_1)


@contextmanager
def ports_reserved() -> Iterator[None]:
    """All stored clusters use the same ports, so parallel tests take turns."""
    import fcntl  # conftest.py imports this module on Windows too

    path = Path(tempfile.gettempdir()) / f"kvstore-tests-port-{PORTS[0]}.lock"
    with open(os.open(path, os.O_RDONLY | os.O_CREAT, 0o644)) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def hex_or_digest(data: bytes) -> str:
    """Returns a key or value in the format of records.json."""
    return data.hex() if len(data) < HASHED_BYTES_MIN else sha256(data).hexdigest()


def as_listed(record: Record) -> list[Any]:
    """Returns a record in the format of records.json."""
    return [
        hex_or_digest(record.value),
        record.version,
        record.create_revision,
        record.mod_revision,
        record.expiry_ms,
    ]
