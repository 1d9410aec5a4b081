"""An import outlasts a freeze of the cluster, but does not wait long for an absent cluster."""

import asyncio
from pathlib import Path

import pytest

from kvstore import AsyncClient, LocalCluster
from kvstore.cli import options
from kvstore.cli.options import Options
from kvstore.errors import Unavailable


@pytest.mark.process
def test_a_transfer_gets_its_longer_timeout_once_it_is_connected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def put_in_a_freeze(client: AsyncClient) -> int:
        cluster.pause("n1")
        asyncio.get_running_loop().call_later(options.DEFAULT_TIMEOUT_S + 2, cluster.resume, "n1")
        return await client.put("key", "value")

    with LocalCluster(nodes=1, partitions=1, data_dir=tmp_path) as cluster:
        defaults = Options(cluster.endpoints)
        assert defaults.run_transfer(put_in_a_freeze)
        cluster.pause("n1")
        monkeypatch.setattr(options, "DEFAULT_TIMEOUT_S", 0.2)
        monkeypatch.setattr(options, "TRANSFER_TIMEOUT_S", 3600)
        with pytest.raises(Unavailable):
            defaults.run_transfer(put_in_a_freeze)
        cluster.resume("n1")
