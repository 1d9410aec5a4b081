"""The fixtures `hosts` and `zoned_hosts`: networks of hosts that end with the test."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.network.hosts import Hosts, skip_without_hosts


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    """A network whose only host so far is this process, under the name CLIENTS."""
    skip_without_hosts()
    with Hosts(tmp_path) as network:
        yield network


@pytest.fixture
def zoned_hosts(tmp_path: Path) -> Iterator[Callable[[float], Hosts]]:
    """Builds a network with the zones a, b and c, given their round trip. This process is in a."""
    skip_without_hosts()
    with ExitStack() as stack:
        yield lambda round_trip_s: stack.enter_context(
            Hosts(tmp_path, zones=("a", "b", "c"), round_trip_s=round_trip_s)
        )
