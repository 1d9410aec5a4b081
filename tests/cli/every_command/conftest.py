import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.local import LocalCluster
from tests.cli.every_command.site import Site

_HISTORY = (
    '{"client": 1, "op": "put", "key": "k", "input": "1", "invoked_ns": 1, "returned_ns": 2,'
    ' "expected": null, "output": null, "applied": null, "outcome": "ok"}\n'
)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    on_sigterm = signal.getsignal(signal.SIGTERM)
    with (
        pytest.MonkeyPatch.context() as patch,
        LocalCluster(2, partitions=2, replicas=1) as cluster,
        LocalCluster(1, partitions=1) as standby,
    ):
        patch.chdir(tmp_path_factory.mktemp("site"))
        patch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
        patch.setenv("KVSTORE_TIMEOUT", "30")
        for name in ("VISUAL", "EDITOR"):
            patch.setenv(name, "echo edited>")
        with LocalCluster(1, partitions=1, data_dir="stopped"):
            Path("rows.csv").write_text("key,value\nk,imported\n")
            Path("history.jsonl").write_text(_HISTORY)
        site = Site(cluster, standby)
        assert site.run(site.words("local up --backup --data-dir {folder}")).code == 0
        yield site
    signal.signal(signal.SIGTERM, on_sigterm)
