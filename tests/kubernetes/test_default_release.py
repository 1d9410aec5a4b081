"""A release without logins is restarted, upgraded, damaged and scaled while a client writes.

The tests share one release, and each leaves it healthy. The last two leave it with five nodes.
"""

import json
import re
import shlex
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.kubernetes.namespace import (
    NO_LOGINS,
    Namespace,
    image_values,
    required,
    temporary_namespace,
    until,
)
from tests.kubernetes.writer import Plan

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(1200)]

COPIES = 3
_WRITE_100_KEYS = """
from concurrent.futures import ThreadPoolExecutor
from kvstore import Client, KVStoreError

def put(number):
    try:
        client.put(f"outage/{number}", "x")
    except KVStoreError:
        return "failed"
    return "acknowledged"

with Client("kvstore:7001", timeout_s=10) as client, ThreadPoolExecutor(100) as pool:
    print(*pool.map(put, range(100)))
"""


@pytest.fixture(scope="module")
def installation() -> Iterator[tuple[Namespace, float]]:
    """The namespace, and the time from `helm install` to the first acknowledged writes."""
    with temporary_namespace() as namespace:
        namespace.start_writes(Plan(awaits_installation=True))
        started_s = time.monotonic()
        namespace.helm("install", settings=NO_LOGINS)
        until(namespace.writes, "the first write is acknowledged")
        yield namespace, time.monotonic() - started_s


@pytest.fixture
def release(installation: tuple[Namespace, float]) -> Namespace:
    installation[0].wait_for_rollout()
    return installation[0]


def status_of(release: Namespace) -> Any:
    return json.loads(release.kvstore("status", "--output=json"))


def uids(release: Namespace) -> set[str]:
    return {pod["metadata"]["uid"] for pod in release.pods().values()}


def scale(release: Namespace, count: int) -> None:
    release.helm("upgrade", replicaCount=count)
    wait_until_balanced(release, count)


def wait_until_balanced(release: Namespace, count: int) -> None:
    """Waits until exactly the first `count` nodes share the partitions evenly."""
    release.wait_for_rollout()
    names = {f"kvstore-{number}" for number in range(count)}
    partitions = len(json.loads(release.kvstore("status", "--output=json"))["partitions"])

    def is_balanced() -> bool:
        found = json.loads(release.kvstore("nodes", "--output=json"))
        held = {node["node"]: node["partitions"] for node in found["nodes"]}
        is_even = max(held.values()) - min(held.values()) <= 1
        is_whole = sum(held.values()) == partitions * COPIES
        return found["settled"] and held.keys() == names and is_even and is_whole

    until(is_balanced, f"{count} nodes are balanced")
    until(lambda: release.pods().keys() == names, "the other pods are gone")


def test_an_installation_serves_within_a_minute(installation: tuple[Namespace, float]) -> None:
    release, took_s = installation
    print(f"served after {took_s:.0f} s")
    assert took_s < 60
    release.wait_for_rollout()
    release.check_writes()
    statuses = [pod["status"]["containerStatuses"][0] for pod in release.pods().values()]
    assert [each["restartCount"] for each in statuses] == [0, 0, 0]


def test_a_rolling_restart_loses_no_write(release: Namespace) -> None:
    before = uids(release)
    release.kubectl("rollout", "restart", "statefulset/kvstore")
    release.wait_for_rollout()
    assert uids(release).isdisjoint(before)
    release.check_writes()


def test_an_image_upgrade_loses_no_write(release: Namespace) -> None:
    before, image = uids(release), required("NEXT_IMAGE")
    release.helm("upgrade", **image_values(image))
    release.wait_for_rollout()
    assert uids(release).isdisjoint(before)
    assert {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()} == {image}
    release.check_writes()


def test_a_deleted_pod_is_replaced_without_losing_writes(release: Namespace) -> None:
    release.replace_pod("kvstore-1")
    release.check_writes()


def test_a_node_with_a_deleted_volume_rejoins_the_same_cluster(release: Namespace) -> None:
    cluster_id = status_of(release)["cluster_id"]
    release.kubectl("delete", "pvc", "data-kvstore-0", "--wait=false")
    release.replace_pod("kvstore-0")
    assert "in_place_of=" in release.kubectl("logs", "kvstore-0")
    assert status_of(release)["cluster_id"] == cluster_id
    release.replace_pod("kvstore-1")  # the new replicas are part of every majority now
    release.check_writes()


def test_scaling_to_five_and_back_keeps_writes_and_pods(release: Namespace) -> None:
    before = uids(release)
    scale(release, 5)
    release.check_writes()
    scale(release, 3)
    release.check_writes()
    assert uids(release) == before


def test_removed_nodes_join_again_with_their_old_volumes_and_a_rollback_drains_them(
    release: Namespace,
) -> None:
    """Needs the volumes left by the previous test."""
    scale(release, 5)
    assert "this node was removed" in release.kubectl("logs", "kvstore-3")
    release.roll_back(replicaCount=3)
    wait_until_balanced(release, 3)
    release.check_writes()


def test_kubectl_scale_with_a_manual_drain_loses_no_write(release: Namespace) -> None:
    release.kubectl("scale", "statefulset", "kvstore", "--replicas=4")
    until(lambda: "kvstore-3 " in release.kvstore("nodes"), "kvstore-3 has joined")
    release.kvstore("node", "drain", "kvstore-3", "--wait")
    release.kubectl("scale", "statefulset", "kvstore", "--replicas=3")
    release.kvstore("node", "remove", "kvstore-3")
    scale(release, 3)
    release.check_writes()


def test_volumes_grow_by_the_commands_that_the_chart_prints(release: Namespace) -> None:
    """Needs a storage class that allows expansion."""
    before, larger = uids(release), {"size": "11Gi"}
    release.helm("upgrade", persistence={"size": "10240Mi"})
    with pytest.raises(RuntimeError, match="cannot enlarge") as refusal:
        release.helm("upgrade", persistence=larger)
    for command in re.findall(r"^ +kubectl (.*)", str(refusal.value), re.MULTILINE):
        release.kubectl(*shlex.split(command))
    assert uids(release) == before
    # This restarts the nodes, because the annotation of an earlier `rollout restart` is gone.
    release.helm("upgrade", persistence=larger)
    release.wait_for_rollout()
    size = "jsonpath={.spec.resources.requests.storage}"
    assert release.kubectl("get", "pvc", "data-kvstore-2", "-o", size) == "11Gi"
    release.check_writes()


def test_the_redis_gateway_writes_to_the_cluster(release: Namespace) -> None:
    release.helm("upgrade", redis={"enabled": True, "replicaCount": 1})
    assert release.redis("SET city Bremen") == ["+OK"]
    assert release.kvstore("get", "redis/0/city").strip() == "Bremen"
    release.helm("upgrade", redis={"enabled": False})


def test_changes_that_would_lose_data_are_refused(release: Namespace) -> None:
    with pytest.raises(RuntimeError, match="use --set replicaCount=3"):
        release.helm("upgrade", replicaCount=2)
    with pytest.raises(RuntimeError, match="use --set founders=3"):
        release.helm("upgrade", replicaCount=1, founders=1)
    with pytest.raises(RuntimeError, match="volumes cannot shrink"):
        release.helm("upgrade", persistence={"size": "1Gi"})
    release.check_writes()


def test_the_service_serves_the_keys_that_work_while_two_of_five_nodes_are_down(
    release: Namespace,
) -> None:
    survivors = {"kvstore-0", "kvstore-1", "kvstore-2"}
    scale(release, 5)
    release.check_writes()
    release.stop_writes()

    release.kubectl("scale", "statefulset", "kvstore", "--replicas=3")
    until(lambda: release.pods().keys() == survivors, "two pods are gone")
    release.replace_pod("kvstore-1")  # a pod also becomes ready during the outage
    until(lambda: release.ready_endpoints("kvstore") == survivors, "the Service has three pods")
    outcomes = release.kubectl("exec", "kvstore-0", "--", "python", "-c", _WRITE_100_KEYS).split()
    assert 50 <= outcomes.count("acknowledged") < 100
    assert release.ready_endpoints("kvstore") == survivors
    logs = "".join(release.kubectl("logs", pod) for pod in survivors)
    absent = re.findall(r"partitions have no majority.*nodes=(\S+)", logs)
    assert {"kvstore-3", "kvstore-4"} in [set(names.split(",")) for names in absent]

    release.kubectl("scale", "statefulset", "kvstore", "--replicas=5")
    wait_until_balanced(release, 5)


def test_a_release_that_is_installed_again_needs_all_its_nodes_and_has_its_data(
    release: Namespace,
) -> None:
    """Needs the five nodes of the previous test."""
    count = release.kvstore("count", "--prefix=test/")
    release.uninstall()
    with pytest.raises(RuntimeError, match="a cluster of 5 nodes: use --set replicaCount=5"):
        release.helm("install", replicaCount=3)
    release.helm("install")
    release.wait_for_rollout()
    assert release.kvstore("count", "--prefix=test/") == count
