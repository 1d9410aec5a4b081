import pytest

from tests.platforms import wine


@pytest.fixture(scope="session")
def wine_server():
    with wine.server():
        yield
