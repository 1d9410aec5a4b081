"""The TLS and auth requirements that a node inherits when its settings leave them out."""

import pytest

from kvstore.errors import ConfigurationError
from kvstore.security.requirements import SecurityRequirements, effective_requirements

NOTHING = SecurityRequirements()
PLAIN = SecurityRequirements("off", "off")
OPTIONAL = SecurityRequirements("optional", "off")
ENCRYPTED = SecurityRequirements("required", "off")
USERS = SecurityRequirements("required", "on")
WITH_CERTIFICATES = SecurityRequirements("required")
REFUSES_PLAIN = SecurityRequirements("required")


def test_a_new_cluster_requires_only_what_it_is_given() -> None:
    assert effective_requirements(NOTHING, NOTHING, {}) == PLAIN
    assert effective_requirements(WITH_CERTIFICATES, NOTHING, {"a:1": ENCRYPTED}) == ENCRYPTED


def test_the_last_start_or_one_peer_is_enough_to_require_auth() -> None:
    assert effective_requirements(WITH_CERTIFICATES, USERS, {"a:1": ENCRYPTED}) == USERS
    assert (
        effective_requirements(WITH_CERTIFICATES, ENCRYPTED, {"a:1": ENCRYPTED, "b:1": USERS})
        == USERS
    )


@pytest.mark.parametrize("given", [PLAIN, OPTIONAL, ENCRYPTED])
def test_explicit_flags_weaken_a_node(given: SecurityRequirements) -> None:
    assert effective_requirements(given, USERS, {"a:1": USERS}) == given


@pytest.mark.parametrize("given", [NOTHING, SecurityRequirements(auth="off")])
def test_a_node_without_certificates_is_refused_where_tls_is_required(
    given: SecurityRequirements,
) -> None:
    with pytest.raises(ConfigurationError, match=r"last start .* add --tls-cert"):
        effective_requirements(given, ENCRYPTED, {})
    with pytest.raises(ConfigurationError, match="the node at b:1 requires TLS"):
        effective_requirements(given, PLAIN, {"a:1": OPTIONAL, "b:1": REFUSES_PLAIN})


@pytest.mark.parametrize("tls", ["optional", "off"])
def test_weakening_tls_does_not_silently_turn_auth_off(tls: str) -> None:
    with pytest.raises(ConfigurationError, match="add --auth off"):
        effective_requirements(SecurityRequirements(tls), USERS, {})
    assert effective_requirements(SecurityRequirements(tls), ENCRYPTED, {}) == SecurityRequirements(
        tls, "off"
    )


def test_another_cluster_at_a_stale_address_does_not_stop_a_plaintext_cluster() -> None:
    assert effective_requirements(NOTHING, PLAIN, {"a:1": PLAIN, "b:1": REFUSES_PLAIN}) == PLAIN


def test_given_values_are_not_checked_against_each_other() -> None:
    """The settings do that. Simulated nodes require users without TLS."""
    assert effective_requirements(
        SecurityRequirements(auth="on"), NOTHING, {}
    ) == SecurityRequirements("off", "on")
