"""`make check` keeps the client's features to the dispatcher's interface."""

import pytest

from tools.check_boundaries import violations


@pytest.mark.parametrize(
    ("source", "is_allowed"),
    [
        ("dispatcher.cluster.limits", True),
        ("self._dispatcher.read(key, deadline_s)", True),
        ("dispatcher.routing", False),
        ("self._dispatcher.health", False),
        ("dispatcher.cluster._routing", False),
        ("dispatcher.cluster.connections.health", False),
    ],
)
def test_only_the_interface_is_allowed(source, is_allowed):
    assert [text for _line, text in violations(source)] == ([] if is_allowed else [source])
