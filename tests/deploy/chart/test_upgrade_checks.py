"""What the chart refuses, runs first or warns of, given the objects of the running release."""

import json
import re
import subprocess
from functools import cache

import pytest

from tests.deploy.chart.rendering import CommandFailed, needs_helm, render_beside

pytestmark = needs_helm

TLS = {"tls": {"secretName": "certs"}}
OPTIONAL_TLS = TLS | {"settings": {"tls": "optional"}}
USERS = {"users": {"shop": []}}
LOGINS = TLS | {"auth": {"enabled": True, **USERS}}
ARCHIVE = {"enabled": True, "claimName": "backups"}
MIRROR = {"enabled": True, "source": {"endpoints": "source:7001"}}
ONE, TWO = ({"replicaCount": count, "founders": count} for count in (1, 2))
FIVE = {"replicaCount": 5}
CHECKED = {"jobs": {"checkSettings": True}}
AUTH_OFF = {"settings": {"auth": "off"}}
BALANCED = {"service": {"type": "LoadBalancer"}}
TRUSTED = {"networkPolicy": {"clients": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}}
LARGER = {"persistence": {"size": "11Gi"}}


@pytest.fixture(scope="module")
def last_of(tmp_path_factory):
    """Returns the last revision of a release that gets these values one after another. The
    first values need no choice about logins, as with an older chart."""
    folder = tmp_path_factory.mktemp("chart")

    @cache
    def render(*history: str):
        running = render(*history[:-1]).objects if history[:-1] else []
        (folder / "my.yaml").write_text(history[-1])
        return render_beside(running, folder, "--values=my.yaml", is_new=bool(running))

    return lambda *history: render(*map(json.dumps, history))


def names(jobs):
    """Returns the names of Jobs without the hash of the values."""
    return [re.sub("-[0-9a-f]{6}$", "", job["metadata"]["name"]) for job in jobs]


@pytest.mark.parametrize(
    ("before", "after", "advice"),
    [
        ({}, TLS, "from off to required in one upgrade"),
        (TWO, TWO | TLS, "from off to required in one upgrade"),
        (ONE | TLS, ONE, "only if you also set `settings: {tls: off}`"),
        ({}, LOGINS, "from off to required in one upgrade"),
        (TLS, {}, "from required to off in one upgrade"),
        (LOGINS, OPTIONAL_TLS, "until you set `settings: {auth: off}`"),
        (OPTIONAL_TLS, OPTIONAL_TLS | LOGINS, "needs TLS to be required"),
        (OPTIONAL_TLS, {"settings": {"tls": "optional"}}, "needs tls.secretName"),
        (OPTIONAL_TLS, {"tls": {"secretName": "certs", "clients": False}}, "would refuse clients"),
        ({}, BALANCED, "service.type is LoadBalancer"),
        (TLS, TLS | {"service": {"type": "NodePort"}}, "service.type is NodePort"),
        (AUTH_OFF, BALANCED, "set `settings: {auth: off}`"),
        (AUTH_OFF, AUTH_OFF | BALANCED, "as an ipBlock"),
        (AUTH_OFF, TRUSTED | BALANCED, "set `settings: {auth: off}`"),
        ({}, {"founders": 1}, "use --set founders=3"),
        ({}, {"persistence": {"size": "1Gi"}}, "volumes cannot shrink"),
        ({}, LARGER, "patch pvc data-kvstore-0 data-kvstore-1 data"),
        ({}, LARGER | {"settings": {"log_json": True}}, "with --set persistence.size=10Gi first"),
    ],
)
def test_a_change_that_cannot_work_is_refused(last_of, before, after, advice):
    with pytest.raises(CommandFailed) as refusal:
        last_of(before, after)
    assert advice in str(refusal.value)


def test_a_single_node_gets_or_drops_tls_in_one_upgrade(last_of):
    assert "WARNING" not in last_of(ONE, ONE | TLS).notes
    assert "WARNING" not in last_of(ONE | TLS, ONE | {"settings": {"tls": "off"}}).notes


def test_the_notes_of_a_repeated_upgrade_still_say_how_to_get_more_copies(last_of):
    five_copies = FIVE | {"replicationFactor": 5}
    assert "configure --replicas 5" in last_of(FIVE, five_copies, five_copies).notes
    assert "configure" not in last_of(FIVE, FIVE).notes


@pytest.mark.parametrize(
    ("history", "warning"),
    [
        ((LOGINS, TLS), "still require logins"),
        ((LOGINS, TLS, TLS | FIVE), "still require logins"),
        (({}, {"partitions": 32}), "`partitions` has changed"),
        (({}, {"settings": {"value_bytes_max": "4Mi"}}), "configure --value-bytes-max 4Mi"),
        (({"settings": {"value_bytes_max": "4Mi"}}, {}), "The limit cannot fall"),
        (({"settings": {"weight": 2}}, {}), "each node keeps its weight"),
        (({"settings": {"zone": "a"}}, {}), "each node keeps its zone"),
        ((FIVE, FIVE | {"replicationFactor": 5}), "configure --replicas 5\n"),
        (({}, {"replicationFactor": 1}), "configure --replicas 1 --yes"),
        (({"mirror": MIRROR}, {"mirror": MIRROR | {"readOnly": False}}), "kvstore promote"),
        (({"settings": {"log_jsn": True}},), "settings.log_jsn is not a setting"),
    ],
)
def test_the_notes_warn_of_a_value_that_has_no_effect(last_of, history, warning):
    notes = last_of(*history).notes
    assert notes.count("WARNING") == 1
    assert warning in notes


def test_a_release_that_stops_naming_its_partitions_gets_no_warning(last_of):
    assert "WARNING" not in last_of({"partitions": 16}, {}).notes


def test_the_notes_call_a_release_open_only_if_that_is_certain(last_of):
    claim = "Any pod that can reach the nodes may read and write"
    assert claim in last_of({}).notes
    assert claim in last_of(LOGINS, TLS | {"settings": {"auth": "off"}}).notes
    assert claim not in last_of(LOGINS, TLS).notes
    assert claim not in last_of(TLS).notes  # its volumes may be those of a release with logins


def of_kind(revision, kind: str) -> list[dict]:
    return [each for each in revision.objects if each["kind"] == kind]


def consents(revision) -> list[str]:
    """Returns the values that the nodes get for KVSTORE_ALLOW_ANONYMOUS."""
    (nodes,) = of_kind(revision, "StatefulSet")
    variables = nodes["spec"]["template"]["spec"]["containers"][0]["env"]
    return [each["value"] for each in variables if each["name"] == "KVSTORE_ALLOW_ANONYMOUS"]


@pytest.mark.parametrize("history", [({},), (TLS,), (LOGINS, TLS | AUTH_OFF)])
def test_without_logins_only_the_namespace_reaches_the_keys(last_of, history):
    revision = last_of(*history)
    (policy,) = of_kind(revision, "NetworkPolicy")
    _own, clients, monitoring = policy["spec"]["ingress"]
    assert clients["from"] == [{"podSelector": {}}]
    assert monitoring == {"from": [{"namespaceSelector": {}}], "ports": [{"port": 7010}]}
    assert "admits only networkPolicy.clients" in revision.notes
    assert consents(revision) == ["true"]


def test_with_logins_there_is_a_policy_only_on_request(last_of):
    assert of_kind(last_of(LOGINS), "NetworkPolicy") == consents(last_of(LOGINS)) == []
    assert of_kind(last_of(LOGINS, TLS), "NetworkPolicy") == []  # the nodes keep their logins
    (policy,) = of_kind(last_of(LOGINS | {"networkPolicy": {"enabled": True}}), "NetworkPolicy")
    assert "7010" not in json.dumps(policy)


@pytest.mark.parametrize("values", [LOGINS, AUTH_OFF])
def test_a_load_balancer_needs_logins_or_consent(last_of, values):
    services = of_kind(last_of(values | BALANCED), "Service")
    assert "LoadBalancer" in [each["spec"].get("type") for each in services]


def test_a_release_without_logins_is_opened_for_the_network_that_it_names(last_of):
    assert of_kind(last_of(AUTH_OFF, AUTH_OFF | TRUSTED | BALANCED), "Service")


def test_a_release_that_has_a_load_balancer_keeps_it_without_new_values(last_of):
    assert of_kind(last_of(AUTH_OFF | TRUSTED | BALANCED, AUTH_OFF | BALANCED), "Service")


def test_the_notes_say_that_reused_values_leave_a_release_open(last_of):
    revision = last_of({"networkPolicy": {"enabled": False}})
    assert (of_kind(revision, "NetworkPolicy"), consents(revision)) == ([], ["true"])
    assert "--reuse-values" in revision.notes
    assert "--set networkPolicy.enabled=auto" in revision.notes


@pytest.mark.parametrize(
    "values",
    [
        {"settings": {"allow-anonymous": True}},
        {"extraEnv": [{"name": "KVSTORE_ALLOW_ANONYMOUS", "value": "true"}]},
    ],
)
def test_a_consent_that_was_given_before_the_upgrade_is_not_repeated(last_of, values):
    assert consents(last_of(values)) == ["true"]


def test_new_settings_and_images_need_no_job_by_default(last_of):
    revision = last_of({}, {"settings": {"log_json": True}, "image": {"tag": "next"}})
    assert revision.hooks_for("pre-upgrade") + revision.hooks_for("post-upgrade") == []


def test_new_settings_and_images_are_tried_before_a_pod_stops(last_of):
    for values in ({"settings": {"log_json": True}}, {"image": {"tag": "next"}}):
        assert names(last_of({}, CHECKED | values).hooks_for("pre-upgrade")) == ["kvstore-check"]
    assert last_of({}, CHECKED | FIVE).hooks_for("pre-upgrade") == []


def test_users_are_created_before_a_node_requires_logins(last_of):
    hooks = last_of(TLS, CHECKED | LOGINS).hooks_for("pre-upgrade")
    assert names(hooks) == ["kvstore-check", "kvstore-users"]


@pytest.mark.parametrize(
    ("nodes", "jobs", "limits"),
    [
        ({}, {}, {"memory": "1Gi"}),
        ({"limits": {"memory": 2_000_000_000}}, {}, {"memory": 2_000_000_000}),
        ({}, {"requests": {"memory": "1.5Gi"}}, {"memory": "1.5Gi"}),
        ({}, {"limits": {"memory": "256Mi"}}, {"memory": "256Mi"}),
        ({}, {"requests": None, "limits": {"cpu": 1}}, {"cpu": 1, "memory": "1Gi"}),
        ({"limits": None}, {}, None),
    ],
)
def test_every_job_gets_the_memory_limit_and_the_priority_of_the_nodes(
    last_of, nodes, jobs, limits
):
    values = TLS | {
        "resources": nodes,
        "priorityClassName": "high",
        "affinity": {"podAntiAffinity": {}},
        "image": {"tag": "next"},
        "jobs": {"checkSettings": True, "resources": jobs},
        "auth": USERS,
        "backup": ARCHIVE,
        "restore": {"claimName": "backups", "args": ["file"]},
    }
    revision = last_of(TLS | FIVE, values)
    found = [each for each in revision.hooks + revision.objects if each["kind"].endswith("Job")]
    assert len(found) == 8
    for job in found:
        pod = job["spec"].get("jobTemplate", job)["spec"]["template"]["spec"]
        assert pod["containers"][0]["resources"].get("limits") == limits
        assert (pod["priorityClassName"], pod.get("affinity")) == ("high", None)


def test_each_installation_and_upgrade_creates_the_users(last_of):
    assert names(last_of(LOGINS).hooks_for("post-install")) == ["kvstore-users"]
    assert names(last_of(LOGINS, LOGINS).hooks_for("post-upgrade")) == ["kvstore-users"]


def test_scaling_down_drains_before_the_pods_stop_and_removes_afterwards(last_of):
    revision = last_of(FIVE, {})
    assert names(revision.hooks_for("pre-upgrade")) == ["kvstore-drain"]
    assert names(revision.hooks_for("post-upgrade")) == ["kvstore-remove"]


def test_a_scale_down_that_has_timed_out_is_finished_by_the_next_upgrade(last_of):
    def hooks(*history):
        revision = last_of(FIVE, {}, *history)
        return names(revision.hooks_for("pre-upgrade") + revision.hooks_for("post-upgrade"))

    corrected = {"image": {"tag": "next"}}
    assert hooks({}) == hooks({}, {}) == hooks(corrected) == ["kvstore-remove"]
    assert hooks(corrected, {}) == []


def test_a_scale_down_fails_if_the_cluster_cannot_be_asked_to_remove_the_nodes(last_of, tmp_path):
    (tmp_path / "kvstore").write_text("#!/bin/sh\nexit 3\n")
    (tmp_path / "kvstore").chmod(0o755)
    (job,) = last_of(FIVE, {}).hooks_for("post-upgrade")
    _shell, *words = job["spec"]["template"]["spec"]["containers"][0]["command"]
    assert subprocess.run(["/bin/sh", *words], env={"PATH": tmp_path}, check=False).returncode == 3


def test_nothing_but_the_nodes_runs_while_a_release_is_restored(last_of):
    token = {"tokenSecretName": "token"}
    services = {
        "redis": {"enabled": True},
        "http": {"enabled": True},
        "backup": ARCHIVE | token,
        "continuousBackup": ARCHIVE | token,
        "mirror": MIRROR | {"target": token},
    }
    revision = last_of(LOGINS, LOGINS | services | {"restoring": True})
    specs = [each["spec"] for each in revision.objects if each["kind"] in ("Deployment", "CronJob")]
    assert [spec.get("replicas") == 0 or spec.get("suspend") for spec in specs] == [True] * 5
    assert revision.hooks_for("post-upgrade") == []


def test_a_new_installation_on_old_volumes_needs_all_their_nodes(last_of, tmp_path):
    def is_kept(manifest):
        annotations = manifest["metadata"].get("annotations") or {}
        return annotations.get("helm.sh/resource-policy") == "keep"

    volume = {"kind": "PersistentVolumeClaim", "metadata": {"name": "data-kvstore-0"}}
    with pytest.raises(CommandFailed, match="use --set replicaCount=5"):
        render_beside(
            [*filter(is_kept, last_of(FIVE).objects), volume], tmp_path, "--set=settings.auth=off"
        )
