import pytest

from tests.simulation.stage import a_stage


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage
