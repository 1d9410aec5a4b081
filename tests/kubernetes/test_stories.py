"""The stories of a release, which CI follows with local processes, in a real Kubernetes."""

import pytest

from tests.deploy.chart import stories
from tests.deploy.chart.operating import Operator
from tests.kubernetes.namespace import image_values, required, temporary_namespace

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(1800)]


@pytest.fixture
def operator():
    with temporary_namespace() as release:
        yield Operator(release, image_values(required("IMAGE")))


def test_a_plain_release_gets_tls_and_users_while_it_serves_and_drops_them_again(operator):
    stories.get_tls_and_users_while_serving(operator)
    stories.drop_users_and_tls_while_serving(operator)


def test_a_secured_release_loses_all_volumes_and_comes_back_from_its_backup(operator):
    stories.lose_all_volumes_and_restore(operator)


def test_a_release_without_logins_is_restored_after_a_write_to_the_empty_cluster(operator):
    operator.release.limit_memory()
    limited = {"resources": {"limits": {"memory": "512Mi"}}}
    operator.values |= {"http": limited | {"replicaCount": 1}, "continuousBackup": dict(limited)}
    stories.restore_after_a_program_has_written_to_the_empty_cluster(operator, ["http"])
