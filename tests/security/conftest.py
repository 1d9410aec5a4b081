import pytest

from tests.support.certs import Certs


@pytest.fixture(scope="session")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Certs:
    """The cluster's certificates. Tests that change files create their own."""
    return Certs(tmp_path_factory.mktemp("certs"))


@pytest.fixture(scope="session")
def strangers(tmp_path_factory: pytest.TempPathFactory) -> Certs:
    """Certificates for the same names, signed by another CA."""
    return Certs(tmp_path_factory.mktemp("strangers"))
