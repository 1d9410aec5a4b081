"""A gateway process on the shared cluster, for real client libraries."""

from collections.abc import Iterator

import pytest

from kvstore import LocalCluster
from kvstore.local.plan import HOST
from tests.redis.processes import gateway


@pytest.fixture(scope="module")
def url(cluster: LocalCluster) -> Iterator[str]:
    flags = f"--endpoints={cluster.endpoints}", f"--listen={HOST}:0", "--prefix=libraries/"
    with gateway(*flags) as (_, port):
        yield f"redis://{HOST}:{port}?socket_timeout=150"
