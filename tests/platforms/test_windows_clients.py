"""The tests of both clients that need no node pass on Windows."""

import pytest

from tests.platforms import wine

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("wine_server"), pytest.mark.timeout(3600)]

OPTIONS = ("-p", "tests.platforms.client_on_wine", "-p", "no:cacheprovider", "--numprocesses", "2")


def test_the_tests_of_the_clients_pass(monkeypatch):
    monkeypatch.chdir(wine.ROOT)
    selection = ("tests/client", "-m", "not process and not nightly and not chaos")
    with wine.started("python", "-m", "pytest", *OPTIONS, *selection) as tests:
        out, err = tests.communicate()
    assert tests.returncode == 0, out + err
