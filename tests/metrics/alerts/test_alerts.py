"""Each alert fires in its case and in no other, on the series of real nodes."""

import re
import resource
import shutil
import time
from urllib.request import ProxyHandler, build_opener

import pytest

from kvstore import LocalCluster
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.server.metrics.catalogue import FAMILIES
from kvstore.server.service.rpc.listener import can_accept_client
from tests.metrics.alerts.scene import NODES, RULES, Page, Scene, check_alerts, parse_page
from tests.metrics.alerts.stories import DAY_S, STORIES, backup_lines, mirror_lines
from tests.support.waiting import block_until

DEPEND_ON_THE_MACHINE = {
    "kvstore_disk_free_bytes": 100 << 30,
    "kvstore_disk_reserve_bytes": 128 << 20,
    "kvstore_log_slowest_write_seconds": 0.01,
    "kvstore_overloaded": 0,
    "kvstore_short_of_cpu": 0,
}


def steady(page: Page) -> Page:
    """Returns `page` for promtool, whose clock begins at 0, without the effects of a busy host."""
    result = {}
    for series, value in page.items():
        name = series.partition("{")[0]
        if name.endswith(("_total", "_sum")):
            result[series] = 0
        elif name.endswith(("_time_seconds", "_timestamp_seconds")):
            result[series] = value - time.time() - DAY_S
        elif name != "kvstore_link_faulty":
            result[series] = DEPEND_ON_THE_MACHINE.get(name, value)
    return result


@pytest.fixture(scope="module")
def recordings() -> dict[str, dict[str, Page]]:
    """The metrics of a cluster with TLS: while it is healthy, and after one and two kills."""
    ports = dict(zip(NODES, free_ports(HOST, 3), strict=True))
    settings = {node: {"metrics_listen": f"{HOST}:{port}"} for node, port in ports.items()}

    def record(nodes: tuple[str, ...], **totals: int) -> dict[str, Page]:
        def has_totals() -> bool:
            for node in nodes:
                with build_opener(ProxyHandler({})).open(
                    f"http://{HOST}:{ports[node]}/metrics"
                ) as page:
                    pages[node] = steady(parse_page(page.read().decode().splitlines()))
            samples = [sample for page in pages.values() for sample in page.items()]
            return totals == {
                name: sum(
                    v for series, v in samples if series.partition("{")[0] == f"kvstore_{name}"
                )
                for name in totals
            }

        pages: dict[str, Page] = {}
        block_until(has_totals, f"the metrics add up to {totals}")
        return pages

    with LocalCluster(partitions=3, secure=True, node_settings=settings) as cluster:
        healthy = record(
            NODES, ready=3, silent_nodes=0, groups_at_risk=0, partitions_short_of_replicas=0
        )
        cluster.kill("n3")
        one_down = record(NODES[:2], ready=2, silent_nodes=2, partitions_short_of_replicas=3)
        cluster.kill("n2")
        two_down = record(NODES[:1], ready=0, partitions_leaderless=3, groups_at_risk=0)
    healthy |= {"mirror": parse_page(mirror_lines()), "backup": parse_page(backup_lines())}
    return {"healthy": healthy, "n3 is down": one_down, "n2 and n3 are down": two_down}


def test_each_alert_has_a_story():
    alerts = set(re.findall(r"- alert: (\w+)", RULES.read_text()))
    assert {alert for story in STORIES.values() for alert in story.alerts} == alerts


@pytest.mark.process
@pytest.mark.timeout(600)
@pytest.mark.skipif(not shutil.which("promtool"), reason="needs Debian's prometheus")
@pytest.mark.parametrize("name", STORIES)
def test_a_story_raises_its_alerts_and_no_others(recordings, tmp_path, name):
    story = STORIES[name]

    def scene_at(s: int) -> Scene:
        scene = Scene(recordings, s, has_pods=story.has_pods)
        if s >= 0:
            story.tell(scene)
        return scene

    check_alerts(scene_at, story.minutes, story.alerts, tmp_path, story.labels)


@pytest.mark.parametrize("limit", [1024, 524_288, resource.RLIM_INFINITY])
def test_the_alert_on_open_files_comes_before_clients_are_refused(monkeypatch, limit):
    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (limit, limit))
    (family,) = (each for each in FAMILIES["Process"] if each.name == "process_max_fds")
    files_max = family.read(None)
    assert can_accept_client(round(0.71 * files_max))
    assert not can_accept_client(files_max)
