"""The fixture `site`: three simulated nodes that require users."""

from collections.abc import Iterator

import pytest

from tests.simulation.access.site import Site, a_site


@pytest.fixture
def site() -> Iterator[Site]:
    with a_site() as started:
        yield started
