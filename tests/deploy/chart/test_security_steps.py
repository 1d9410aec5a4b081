"""A release of local processes gets TLS and users while it serves. Then it drops them again, or
recovers from a lost majority."""

import pytest

from tests.deploy.chart import stories
from tests.deploy.chart.rendering import needs_helm
from tests.support.linux import needs_loopback_range

pytestmark = [pytest.mark.process, pytest.mark.timeout(900), needs_helm, needs_loopback_range]


@pytest.mark.parametrize(
    "sequel",
    [stories.drop_users_and_tls_while_serving, stories.lose_a_majority_with_logins_and_restore],
    ids=["drops them", "loses a majority"],
)
def test_no_write_fails_while_a_release_gets_tls_and_users(operator, sequel):
    stories.get_tls_and_users_while_serving(operator)
    sequel(operator)
