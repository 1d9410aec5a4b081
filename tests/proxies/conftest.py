import pytest

from tests.proxies.programs import LANGUAGES, command_of


@pytest.fixture(autouse=True)
def _built_examples() -> None:
    """Builds before a test begins, because its event loop carries the traffic of the nodes."""
    for language in LANGUAGES:
        command_of(language)
