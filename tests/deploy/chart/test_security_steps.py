"""A release of local processes gets TLS and users while it serves, and drops them again."""

from __future__ import annotations

import pytest

from tests.deploy.chart import stories
from tests.deploy.chart.rendering import needs_helm
from tests.support.linux import needs_loopback_range

pytestmark = [pytest.mark.process, pytest.mark.timeout(900), needs_helm, needs_loopback_range]


def test_no_write_fails_while_a_release_gets_tls_and_users_or_drops_them(operator):
    stories.get_tls_and_users_while_serving(operator)
    stories.drop_users_and_tls_while_serving(operator)
