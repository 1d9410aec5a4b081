"""A node warns of the certificates that users still use, and of no others."""

import time

import pytest
from structlog.testing import capture_logs

from kvstore.security.expiry import DAY_S
from kvstore.server.service.auth.user_certificates import (
    CERTIFICATES_MAX,
    SERIES_MAX,
    UserCertificates,
)


class Node:
    """The users' certificates of a node, on a clock that counts days."""

    def __init__(self) -> None:
        self.day = 0.0
        self.certificates = UserCertificates(lambda _user: True)

    def connect(self, user: str, expires_on: int, lifetime_days: int = 365) -> None:
        self.certificates.record(user, (expires_on - lifetime_days) * DAY_S, expires_on * DAY_S)

    def expiries(self) -> dict[str, float]:
        return {label: each.at_s for label, each in self.certificates.expiries().items()}

    def logged_on(self, day: float) -> list[tuple[str, str]]:
        self.day = day
        with capture_logs() as logs:
            self.certificates.tick()
        return [(each["log_level"], each["user"]) for each in logs]


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    node = Node()
    monkeypatch.setattr(time, "time", lambda: node.day * DAY_S)
    return node


def test_one_connection_a_year_is_enough_for_a_warning_at_each_threshold(node: Node) -> None:
    node.connect("ada", expires_on=365)
    logged = [node.logged_on(day) for day in (334, 336, 337, 364.5, 366, 367)]
    assert logged == [[], [("warning", "ada")], [], [("error", "ada")], [("error", "ada")], []]
    assert node.expiries() == {"user ada": 365 * DAY_S}
    node.logged_on(373)
    assert node.expiries() == {}


def test_a_certificate_of_a_day_is_warned_of_only_in_its_last_quarter(node: Node) -> None:
    node.connect("ada", expires_on=1, lifetime_days=1)
    assert [node.logged_on(day) for day in (0.1, 0.7, 0.8)] == [[], [], [("warning", "ada")]]


def test_a_renewed_certificate_ends_the_warning(node: Node) -> None:
    node.connect("ada", expires_on=365)
    assert node.logged_on(340)
    node.connect("ada", expires_on=705)
    assert node.expiries() == {"user ada": 705 * DAY_S}
    assert node.logged_on(364.5) == []


def test_a_program_that_still_has_the_old_certificate_is_warned_of(node: Node) -> None:
    node.day = 340
    for expires_on in (705, 365, 705):
        node.connect("ada", expires_on)
    assert node.logged_on(340.5) == [("warning", "ada")]
    assert node.expiries() == {"user ada": 365 * DAY_S}
    node.logged_on(342)
    assert node.expiries() == {"user ada": 705 * DAY_S}


def test_of_too_many_certificates_those_that_expire_first_are_watched(node: Node) -> None:
    for number in reversed(range(3 * CERTIFICATES_MAX)):
        node.connect(f"u{number}", expires_on=100 + number)
    assert list(node.certificates.expiries()) == [f"user u{n}" for n in range(SERIES_MAX)]
    node.logged_on(1)
    node.day = 100 + CERTIFICATES_MAX + 7
    assert node.logged_on(node.day) == []
