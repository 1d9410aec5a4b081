"""The chart's gateways are ready only if they serve all keys, and restart if nothing else helps."""

import pytest

from tests.deploy.chart import stories
from tests.deploy.chart.rendering import needs_helm
from tests.support.linux import needs_loopback_range
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600), needs_helm, needs_loopback_range]

WAITING = "waiting for the cluster"
GATEWAYS = {"redis.enabled": True, "http.enabled": True}


def test_gateways_that_get_tls_together_with_the_nodes_wait_for_the_last_node(operator):
    """The manual of 0.13.0 gave these values as the first step."""
    operator.install(GATEWAYS)
    operator.write(gateways=stories.GATEWAYS)
    operator.create_tls_secret()
    workloads = operator.release.workloads
    old_pods = list(workloads.started)

    def check_that_the_new_gateways_wait():
        gateways = [f"kvstore-{kind}" for kind in stories.GATEWAYS]
        pods = [pod for pod in workloads.started if pod.name in gateways and pod not in old_pods]
        assert len(pods) == len(gateways)
        for pod in pods:
            attempts = pod.log().count(WAITING)
            block_until(
                lambda pod=pod, n=attempts: pod.is_ready or pod.log().count(WAITING) > n + 1
            )
            assert not pod.is_ready

    workloads.before_last_node = check_that_the_new_gateways_wait
    operator.upgrade({"tls.secretName": "kvstore-tls", "settings.tls": "optional"})
    operator.check_writes()


def test_gateways_serve_a_cluster_that_has_replaced_theirs(operator):
    """The HTTP gateway follows automatically, and the Redis gateway asks for a restart."""
    operator.install(GATEWAYS | {"replicaCount": 1, "founders": 1})
    operator.write(gateways=stories.GATEWAYS)
    operator.stop_writing()
    (redis,), (http,) = (operator.release.workloads.pods[f"kvstore-{k}"] for k in stories.GATEWAYS)
    assert redis.passes("livenessProbe")

    operator.shell("kubectl delete pvc data-kvstore-0 --wait=false; kubectl delete pod kvstore-0")
    operator.ledger.clear()
    block_until(lambda: not redis.passes("livenessProbe"), "the Redis gateway is to be restarted")
    assert not redis.passes("readinessProbe")
    redis.restart()
    for pod in (redis, http):
        block_until(lambda pod=pod: pod.passes("readinessProbe"), f"{pod.name} is ready")

    def all_routes_work():
        outcomes = operator.try_writes(gateways=stories.GATEWAYS)
        return all(line.startswith("acknowledged ") for line in outcomes)

    block_until(all_routes_work, "both gateways serve the new cluster")
