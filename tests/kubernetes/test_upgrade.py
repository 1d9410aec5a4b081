"""A release of the last published chart and image upgrades with its values unchanged."""

import json
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from kvstore.cluster.levels import BASE_LEVEL, LEVEL
from tests.deploy.chart.rendering import CHART, ROOT
from tests.kubernetes.namespace import (
    NO_LOGINS,
    WAIT,
    image_values,
    required,
    temporary_namespace,
    until,
)
from tests.kubernetes.writer import Plan

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(1200)]

VALUES = {
    "partitions": 4,
    "settings": {"log_json": True, "memory_bytes": "512MiB"},
    "podLabels": {"team": "shop"},
    "redis": {"enabled": True, "replicaCount": 1, "resources": {"limits": {"memory": "512Mi"}}},
    "backup": {"enabled": True, "claimName": "backups"},
}


@pytest.fixture
def released_chart(tmp_path: Path) -> Path:
    tree = f"{required('RELEASE')}:{CHART.relative_to(ROOT)}"
    archive = tmp_path / "chart.tar"
    subprocess.run(["git", "archive", "--prefix=chart/", "-o", archive, tree], cwd=ROOT, check=True)
    subprocess.run(["tar", "-xf", archive], cwd=tmp_path, check=True)
    return tmp_path / "chart"


def last_exit_code(release, pod):
    path = "{.status.containerStatuses[0].lastState.terminated.exitCode}"
    return int(release.kubectl("get", "pod", pod, "-o", f"jsonpath={path}") or 0)


def test_an_upgrade_and_a_rollback_under_a_memory_quota_lose_no_write(released_chart: Path) -> None:
    with temporary_namespace("RELEASED_IMAGE") as release:

        def level() -> int:
            return json.loads(release.kvstore("status", "--output=json"))["level"]

        release.limit_memory()
        release.start_writes(Plan(awaits_installation=True))
        release.helm("install", released_chart, **VALUES)
        release.wait_for_rollout()
        release.check_writes()
        assert release.redis("SET city Bremen") == ["+OK"]

        release.helm("upgrade", **image_values(required("IMAGE")))
        release.wait_for_rollout()
        images = {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()}
        assert images == {required("IMAGE")}
        until(lambda: level() == LEVEL, "the feature level is this release's")
        assert release.redis("STRLEN city") == [":6"]
        release.check_writes()

        release.helm("upgrade", replicaCount=4)
        release.wait_for_rollout()
        until(lambda: "kvstore-3 " in release.kvstore("nodes"), "kvstore-3 has joined")
        release.roll_back(replicaCount=3)
        assert "kvstore-3 " not in release.kvstore("nodes")

        if LEVEL == BASE_LEVEL:
            release.shell(f"helm rollback kvstore 1 --wait {WAIT}")
        else:  # the old release refuses the data of the first pod that it gets
            release.shell("helm rollback kvstore 1")
            until(lambda: last_exit_code(release, "kvstore-2") == 2, "the old release has refused")
            release.check_writes()
            release.roll_back()
        release.wait_for_rollout()
        release.check_writes()


def test_a_new_release_needs_a_choice_about_logins() -> None:
    with temporary_namespace() as release:
        with pytest.raises(RuntimeError, match=r"--set settings\.auth=off"):
            release.helm("install")
        assert not release.pods()
        release.helm("install", replicaCount=1, founders=1, partitions=1, settings=NO_LOGINS)
        release.wait_for_rollout()
        release.kvstore("put", "city", "Bremen")


def test_a_release_with_rejoin_upgrades_with_reused_values_and_scales_down_and_up(
    released_chart: Path,
) -> None:
    with temporary_namespace("RELEASED_IMAGE") as release:

        def upgrade(values: str) -> None:
            chart = "deploy/helm/kvstore"
            release.shell(f"helm upgrade kvstore {chart} --reuse-values --set {values} {WAIT}")
            release.wait_for_rollout()

        release.helm("install", released_chart, partitions=2, founders=1, replicaCount=2)
        release.wait_for_rollout()
        release.kvstore("put", "city", "Bremen")
        release.helm("upgrade", released_chart, settings={"rejoin": True})
        release.wait_for_rollout()
        upgrade(
            "image.repository={repository},image.tag={tag}".format_map(
                image_values(required("IMAGE"))["image"]
            )
        )

        upgrade("replicaCount=1")
        assert "kvstore-1 " not in release.kvstore("nodes")
        until(lambda: release.pods().keys() == {"kvstore-0"}, "the second pod is gone")
        upgrade("replicaCount=2")
        assert "this node was removed" in release.kubectl("logs", "kvstore-1")
        assert "kvstore-1 " in release.kvstore("nodes")
        assert release.kvstore("get", "city", pod="kvstore-1").strip() == "Bremen"


def test_repeating_a_scale_down_that_has_timed_out_removes_the_node() -> None:
    with temporary_namespace() as release:
        release.helm("install", partitions=2, replicaCount=4, settings=NO_LOGINS)
        until(lambda: "kvstore-3 " in release.kvstore("nodes"), "kvstore-3 has joined")
        # This gateway cannot start without its Secret, so Helm gives up after the drain.
        redis = {"enabled": True, "tlsSecretName": "missing"}
        values = {"partitions": 2, "settings": NO_LOGINS, "redis": redis}
        (release.folder / "my.yaml").write_text(
            json.dumps(values | image_values(required("IMAGE")))
        )
        upgrade = "helm upgrade kvstore deploy/helm/kvstore --values my.yaml"
        with pytest.raises(RuntimeError, match="kvstore-redis"):
            release.shell(f"{upgrade} --wait --timeout 1m")
        assert "kvstore-3 " in release.kvstore("nodes")
        release.shell(upgrade)
        assert "kvstore-3 " not in release.kvstore("nodes")


def test_a_dependency_with_an_alias_keeps_its_pods_and_volumes(
    released_chart: Path, tmp_path: Path
) -> None:
    def parent_of(chart: Path, *aliases: str) -> Path:
        folder = Path(tempfile.mkdtemp(dir=tmp_path))
        shutil.copytree(chart, folder / "charts" / "kvstore")
        dependencies = [{"name": "kvstore", "version": "*", "alias": each} for each in aliases]
        parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0"}
        (folder / "Chart.yaml").write_text(json.dumps({**parent, "dependencies": dependencies}))
        return folder

    # The image stays: the new chart also runs the released one.
    cache = {"replicaCount": 1, "founders": 1, **image_values(required("RELEASED_IMAGE"))}
    with temporary_namespace() as release:
        release.helm("install", parent_of(released_chart, "cache"), cache=cache)
        release.wait_for_rollout()
        release.kvstore("put", "city", "Bremen")
        release.helm("upgrade", parent_of(CHART, "cache"))
        release.wait_for_rollout()
        assert release.pods().keys() == {"kvstore-0"}

        # Enlarging the volumes deletes the StatefulSet in this way.
        release.kubectl("delete", "statefulset", "kvstore", "--cascade=orphan")
        release.helm("upgrade", parent_of(CHART, "cache", "locks"), locks=cache)
        until(lambda: release.pods().keys() == {"kvstore-0", "kvstore-locks-0"}, "both run")
        release.wait_for_rollout()
        assert release.kvstore("get", "city").strip() == "Bremen"

        release.helm("upgrade", parent_of(CHART, "locks"))
        until(lambda: release.pods().keys() == {"kvstore-locks-0"}, "only the second one runs")
