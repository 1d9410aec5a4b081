import pytest

from tests.deploy.chart.local_release import LocalRelease
from tests.deploy.chart.operating import Operator


@pytest.fixture
def new_operator(tmp_path_factory):
    """Returns operators of new local releases. Their pods' logs are shown if a test fails."""
    releases = []

    def create() -> Operator:
        releases.append(LocalRelease(tmp_path_factory.mktemp("release")))
        one_each = {"replicaCount": 1}
        return Operator(releases[-1], {"partitions": 4, "redis": one_each, "http": one_each})

    yield create
    for release in releases:
        release.close()
        for pod in release.workloads.started:
            print(f"--- {pod.name} at {pod.ip}\n{pod.log()[-1500:]}")


@pytest.fixture
def operator(new_operator) -> Operator:
    return new_operator()
