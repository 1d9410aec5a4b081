"""The Helm chart renders what nodes and Kubernetes need. `make test-kubernetes` installs it."""

import json
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from importlib.metadata import version
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvstore.cli.commands import parser_of
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_sources import load_settings
from tests.deploy.chart.rendering import CHART, HELM, ROOT, needs_helm

EVERYTHING = {
    "tls": {"secretName": "certs"},
    "auth": {
        "enabled": True,
        "roles": {"app": {"read": ["it's $HOME", ""], "write": ["-x"], "admin": True}},
        "users": {"shop": ["app"]},
    },
    "redis": {"enabled": True, "tlsSecretName": "redis-certs", "extraArgs": ["--prefix=app/"]},
    "http": {"enabled": True, "tlsSecretName": "http-certs", "hosts": ["kv.example.com"]},
    "serviceMonitor": {"enabled": True},
    "serviceAccountName": "shop",
    "networkPolicy": {"enabled": True, "monitoring": [{"namespaceSelector": {}}]},
    "restore": {"claimName": "backups", "args": ["monday's.backup"], "tokenSecretName": "root"},
    "backup": {"enabled": True, "claimName": "backups", "tokenSecretName": "token"},
    "continuousBackup": {"enabled": True, "claimName": "archive", "tokenSecretName": "token"},
    "mirror": {
        "enabled": True,
        "source": {
            "endpoints": "a:1,b:1",
            "tlsSecretName": "their-ca",
            "tokenSecretName": "theirs",
        },
        "target": {"tokenSecretName": "ours"},
        "extraArgs": ["--prefix=app/"],
    },
    "settings": {"history_bytes": 1_000_000_000, "log-json": True, "replace_after": 90.5},
    "podLabels": {"app.kubernetes.io/part-of": "shop"},
    "persistence": {"size": "1.5Ti"},
    "resources": {"requests": {"memory": "500M"}, "limits": {"memory": 2_000_000_000}},
}
MIRROR = {"enabled": True, "target": {"endpoints": "standby:7001"}}
ROLLBACK_HOOKS = ("Job/kvstore-drain-HASH", "Job/kvstore-remove-HASH")
TO_S3 = {"enabled": True, "url": "s3://backups/shop", "credentialsSecretName": "aws"}

pytestmark = needs_helm

Manifests = Mapping[str, Any]
"""The rendered objects, by kind/name. HASH stands for the part that follows the values."""


def helm(
    *arguments: str, values: Mapping[str, object], chart: Path = CHART
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [str(HELM), *arguments, str(chart), "--values=-"],
        input=json.dumps(values),
        env={**os.environ, "KUBECONFIG": os.devnull},
        capture_output=True,
        text=True,
        check=False,
    )


def render(
    values: Mapping[str, object], release: str = "kvstore", chart: Path = CHART
) -> Manifests:
    rendered = helm(
        "template", release, "--is-upgrade", "--namespace=shop", values=values, chart=chart
    )
    assert rendered.returncode == 0, rendered.stderr
    objects = list(filter(None, yaml.safe_load_all(rendered.stdout)))
    by_name = {f"{each['kind']}/{each['metadata']['name']}": each for each in objects}
    assert len(by_name) == len(objects)
    return {re.sub("-[0-9a-f]{6}$", "-HASH", name): each for name, each in by_name.items()}


@pytest.fixture(scope="module")
def default() -> Manifests:
    return render({})


@pytest.fixture(scope="module")
def everything() -> Manifests:
    return render(EVERYTHING)


def pod_templates(manifests: Manifests) -> dict[str, Any]:
    specs = {name: each.get("spec", {}) for name, each in manifests.items()}
    specs = {name: spec.get("jobTemplate", {"spec": spec})["spec"] for name, spec in specs.items()}
    return {name: spec["template"] for name, spec in specs.items() if "template" in spec}


def settings_of(manifests: Manifests, pod: str) -> NodeSettings:
    """Returns the settings that the node in `pod` gets from its flags and variables."""
    (container,) = manifests["StatefulSet/kvstore"]["spec"]["template"]["spec"]["containers"]
    given = {
        each["name"].removeprefix("KVSTORE_").lower(): each["value"]
        for each in container["env"]
        if "value" in each
    }
    for flag in container["args"][1:]:
        name, _, value = flag.replace("$(POD_NAME)", pod).removeprefix("--").partition("=")
        given[name.replace("-", "_")] = value or "true"
    return load_settings(given)


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["default", "everything"])
def test_helm_lint_finds_nothing(values: dict[str, object]) -> None:
    linted = helm("lint", "--strict", values=values)
    assert linted.returncode == 0, linted.stdout + linted.stderr


def test_the_chart_installs_this_release() -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == version("kvstore")


def test_options_are_off_by_default(default: Manifests) -> None:
    assert default.keys() == {
        "NetworkPolicy/kvstore",
        "StatefulSet/kvstore",
        "Service/kvstore",
        "Service/kvstore-nodes",
        "PodDisruptionBudget/kvstore",
        "ConfigMap/kvstore-volumes",
        *ROLLBACK_HOOKS,
    }


@pytest.mark.parametrize("pod", ["kvstore-0", "kvstore-4"])
def test_founders_and_later_nodes_accept_the_same_command(default: Manifests, pod: str) -> None:
    settings = settings_of(default, pod)
    assert settings.auto_join
    assert list(settings.initial_nodes) == ["kvstore-0", "kvstore-1", "kvstore-2"]
    assert settings.advertised_address == f"{pod}.kvstore-nodes.shop.svc.cluster.local:7001"


def test_values_become_settings(everything: Manifests) -> None:
    settings = settings_of(everything, "kvstore-1")
    assert (settings.auth, settings.tls_key) == ("on", Path("/etc/kvstore/tls/tls.key"))
    assert (settings.history_bytes, settings.replace_after) == (1_000_000_000, 90.5)
    assert settings.log_json


def test_a_bare_on_or_off_which_yaml_reads_as_a_boolean_is_accepted() -> None:
    given = {"traces": True, "tls": False, "relay": False, "auth": False}
    settings = settings_of(render({"settings": given}), "kvstore-0")
    assert (settings.traces, settings.tls, settings.relay) == ("on", "off", "off")
    assert (settings.auth, "auth" in settings.model_fields_set) == ("off", True)


@pytest.mark.parametrize(
    ("values", "is_installed"),
    [
        ({}, False),
        ({"tls": {"secretName": "certs"}}, False),
        ({"settings": {"auth": None}}, False),
        ({"extraEnv": [{"name": "OTEL_AUTH", "value": "auth"}]}, False),
        ({"tls": {"secretName": "certs"}, "auth": {"enabled": True}}, True),
        ({"settings": {"auth": False}}, True),
        ({"settings": {"allow-anonymous": True}}, True),
        ({"extraEnv": [{"name": "KVSTORE_AUTH", "value": "off"}]}, True),
        ({"restore": {"claimName": "backups", "args": ["file"]}}, True),
    ],
)
def test_a_new_release_needs_logins_or_the_choice_to_have_none(
    values: dict[str, object], *, is_installed: bool
) -> None:
    rendered = helm("template", "kvstore", values=values)
    assert (rendered.returncode == 0) == is_installed, rendered.stderr
    assert ("--set settings.auth=off" in rendered.stderr) != is_installed


@pytest.mark.parametrize(
    "values",
    [{"settings": {"rejoin": True}}, {"extraEnv": [{"name": "KVSTORE_REJOIN", "value": "true"}]}],
)
def test_rejoin_does_not_keep_a_pod_out_that_scaling_has_removed(values: dict[str, object]) -> None:
    settings = settings_of(render(values), "kvstore-3")
    assert (settings.rejoin, settings.join_again) == (True, True)


def test_a_null_removes_auth_off_from_reused_values() -> None:
    logins = {"tls": {"secretName": "certs"}, "auth": {"enabled": True}}
    assert settings_of(render(logins | {"settings": {"auth": None}}), "kvstore-0").auth == "on"


def notes_for(values: Mapping[str, object]) -> str:
    installed = helm(
        "install", "kvstore", "--dry-run=client", "--set=settings.auth=off", values=values
    )
    assert installed.returncode == 0, installed.stderr
    return " ".join(installed.stdout.partition("NOTES:")[2].split())


def test_the_notes_advise_no_upgrade_that_drops_the_other_values() -> None:
    assert "--set" not in notes_for({})


def test_the_notes_say_if_there_are_fewer_copies_than_were_asked_for() -> None:
    assert "configure --replicas 5" in notes_for({"replicaCount": 5, "replicationFactor": 5})
    assert "WARNING" not in notes_for({"replicaCount": 5, "replicationFactor": 5, "founders": 5})
    assert "WARNING" not in notes_for({"replicaCount": 1, "founders": 1})


def test_a_new_cluster_can_get_another_directory_for_its_continuous_backup() -> None:
    values = {"enabled": True, "claimName": "backups", "directory": "second"}
    pod = pod_templates(render({"continuousBackup": values}))["Deployment/kvstore-archive"]
    assert "/backups/second" in pod["spec"]["containers"][0]["args"]


def test_a_restore_from_object_storage_gets_its_credentials_and_needs_no_claim() -> None:
    values = {"credentialsSecretName": "aws", "args": ["s3://backups/shop"]}
    pod = pod_templates(render({"restore": values}))["Job/kvstore-restore"]["spec"]
    assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "aws"}}]
    assert [volume["name"] for volume in pod["volumes"]] == ["tmp"]


def test_scaling_restarts_no_pod(default: Manifests) -> None:
    nodes = "StatefulSet/kvstore"
    assert pod_templates(render({"replicaCount": 5}))[nodes] == pod_templates(default)[nodes]


def test_a_single_node_holds_one_copy() -> None:
    assert settings_of(render({"replicaCount": 1, "founders": 1}), "kvstore-0").replicas == 1


def test_all_pods_are_restricted_and_only_nodes_and_admins_get_the_key(
    everything: Manifests,
) -> None:
    templates = pod_templates(everything)
    assert len(templates) == 10
    for template in templates.values():
        (container,) = template["spec"]["containers"]
        assert template["spec"]["securityContext"]["runAsNonRoot"]
        assert template["spec"]["serviceAccountName"] == "shop"
        assert container["securityContext"]["readOnlyRootFilesystem"]
    with_key = {name for name, each in templates.items() if '"key": "tls.key"' in json.dumps(each)}
    admins = {"Job/kvstore-users-HASH", *ROLLBACK_HOOKS}
    assert with_key == {"StatefulSet/kvstore", *admins}


@pytest.mark.parametrize(
    "workload", ["StatefulSet/kvstore", "Deployment/kvstore-redis", "Deployment/kvstore-http"]
)
def test_nodes_and_gateways_are_spread_and_evicted_one_at_a_time(
    everything: Manifests, workload: str
) -> None:
    spec = everything[workload]["spec"]
    constraints = spec["template"]["spec"]["topologySpreadConstraints"]
    assert {each["topologyKey"]: each["labelSelector"] for each in constraints} == {
        "topology.kubernetes.io/zone": spec["selector"],
        "kubernetes.io/hostname": spec["selector"],
    }
    budget = everything[f"PodDisruptionBudget/{workload.partition('/')[2]}"]
    assert budget["spec"] == {"maxUnavailable": 1, "selector": spec["selector"]}


def test_all_redis_connections_of_a_pod_reach_one_gateway(everything: Manifests) -> None:
    (service,) = (
        each
        for name, each in everything.items()
        if name.startswith("Service/") and name.endswith("-redis")
    )
    assert service["spec"]["sessionAffinity"] == "ClientIP"


def test_services_select_only_their_own_pods(everything: Manifests) -> None:
    def selected_by(service: str) -> set[str]:
        selector = everything[f"Service/{service}"]["spec"]["selector"].items()
        pods = pod_templates(everything).items()
        return {name for name, pod in pods if selector <= pod["metadata"]["labels"].items()}

    assert selected_by("kvstore") == selected_by("kvstore-nodes") == {"StatefulSet/kvstore"}
    assert selected_by("kvstore-redis") == {"Deployment/kvstore-redis"}
    assert selected_by("kvstore-http") == {"Deployment/kvstore-http"}
    assert selected_by("kvstore-mirror") == {"Deployment/kvstore-mirror"}
    assert selected_by("kvstore-archive") == {"Deployment/kvstore-archive"}


@pytest.mark.parametrize(
    ("monitor", "service"),
    [
        ("node", "nodes"),
        ("redis", "redis"),
        ("http", "http"),
        ("mirror", "mirror"),
        ("archive", "archive"),
    ],
)
def test_prometheus_scrapes_each_pod_once(
    everything: Manifests, monitor: str, service: str
) -> None:
    selector = everything[f"ServiceMonitor/kvstore-{monitor}"]["spec"]["selector"]["matchLabels"]
    services = {name: each for name, each in everything.items() if each["kind"] == "Service"}
    assert [
        name
        for name, each in services.items()
        if selector.items() <= each["metadata"]["labels"].items()
    ] == [f"Service/kvstore-{service}"]


def container_of(manifests: Manifests, deployment: str) -> Any:
    (container,) = pod_templates(manifests)[f"Deployment/{deployment}"]["spec"]["containers"]
    return container


def variables_of(container: Any) -> dict[str, str]:
    return {each["name"]: each["value"] for each in container.get("env", ())}


def secret_behind(manifests: Manifests, deployment: str, option: str) -> str:
    """Returns the name of the Secret that provides the file which `option` names."""
    container = container_of(manifests, deployment)
    given = dict(each.partition("=")[::2] for each in container["args"]) | variables_of(container)
    path = Path(given[option])
    (mount,) = [e for e in container["volumeMounts"] if e["mountPath"] == str(path.parent)]
    volumes = pod_templates(manifests)[f"Deployment/{deployment}"]["spec"]["volumes"]
    (volume,) = [each for each in volumes if each["name"] == mount["name"]]
    secrets = [each["secret"] for each in volume["projected"]["sources"]]
    return next(each["name"] for each in secrets if each["items"][0]["path"] == path.name)


@pytest.mark.parametrize(
    ("deployment", "option", "secret"),
    [
        ("kvstore-mirror", "--tls-ca", "their-ca"),
        ("kvstore-mirror", "--token-file", "theirs"),
        ("kvstore-mirror", "--to-tls-ca", "certs"),
        ("kvstore-mirror", "--to-token-file", "ours"),
        ("kvstore-archive", "KVSTORE_TLS_CA", "certs"),
        ("kvstore-archive", "KVSTORE_TOKEN_FILE", "token"),
    ],
)
def test_each_cluster_gets_its_own_credentials(
    everything: Manifests, deployment: str, option: str, secret: str
) -> None:
    assert secret_behind(everything, deployment, option) == secret


@pytest.mark.parametrize(("name", "job"), [("mirror", "mirror"), ("archive", "backup")])
def test_a_service_never_runs_twice_and_has_the_job_of_its_alerts(
    everything: Manifests, name: str, job: str
) -> None:
    spec = everything[f"Deployment/kvstore-{name}"]["spec"]
    assert (spec["replicas"], spec["strategy"]) == (1, {"type": "Recreate"})
    (endpoint,) = everything[f"ServiceMonitor/kvstore-{name}"]["spec"]["endpoints"]
    assert endpoint["relabelings"][0]["replacement"] == f"kvstore-{job}"
    assert f'up{{job="kvstore-{job}"}}' in (ROOT / "monitoring" / "alerts.yml").read_text()


@pytest.mark.parametrize("deployment", ["kvstore-mirror", "kvstore-archive"])
def test_the_command_of_a_service_accepts_its_arguments_and_serves_the_probed_port(
    everything: Manifests, deployment: str
) -> None:
    container = container_of(everything, deployment)
    command, *words = container["args"]
    (port,) = container["ports"]
    assert parser_of(command).read(words).metrics_listen == f"[::]:{port['containerPort']}"


def test_a_backup_to_object_storage_gets_its_credentials_from_a_secret() -> None:
    container = container_of(render({"continuousBackup": TO_S3}), "kvstore-archive")
    assert container["args"][:3] == ["backup", "--continuous", "s3://backups/shop"]
    assert container["envFrom"] == [{"secretRef": {"name": "aws"}}]


def test_commands_in_the_backup_pod_find_the_backup_and_the_cluster(everything: Manifests) -> None:
    container = container_of(everything, "kvstore-archive")
    variables = variables_of(container)
    assert variables["KVSTORE_BACKUP"] == container["args"][2] == "/backups/kvstore"
    assert re.fullmatch(r"kvstore\..*:7001", variables["KVSTORE_ENDPOINTS"])


def start_mirror(folder: Path, script: str) -> subprocess.Popen[str]:
    """Starts the mirror's container command, with `script` in place of kvstore."""
    (folder / "kvstore").write_text(f"#!/bin/sh\n{script}\n")
    (folder / "kvstore").chmod(0o755)
    container = container_of(render({"mirror": MIRROR}), "kvstore-mirror")
    # Kubernetes would expand $(NAME), and reduce $$ to $.
    assert not re.search(r"\$[$(]", "".join(container["command"]))
    environment = {"PATH": f"{folder}:{os.environ['PATH']}", "TMPDIR": str(folder)}
    words = container["command"] + container["args"]
    return subprocess.Popen(words, env=environment, stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize(("code", "runs_again"), [(3, True), (6, False)])
def test_a_restart_does_not_revive_a_mirror_that_was_superseded(
    tmp_path: Path, code: int, runs_again: bool
) -> None:
    for runs in (True, runs_again):
        with start_mirror(tmp_path, f"echo $1; exit {code}") as container:
            assert container.communicate()[0] == "mirror\n" * runs
        assert container.returncode == code


@pytest.mark.parametrize("read_only", [False, True])
def test_the_mirror_can_make_its_standby_read_only(read_only: bool) -> None:
    manifests = render({"mirror": {**MIRROR, "readOnly": read_only}})
    flags = {"--read-only", "--writable"} & {*container_of(manifests, "kvstore-mirror")["args"]}
    assert flags == {"--read-only" if read_only else "--writable"}


def test_sigterm_reaches_the_mirror(tmp_path: Path) -> None:
    script = "trap 'echo stopped; exit 0' TERM; echo running; while sleep 0.05; do :; done"
    with start_mirror(tmp_path, script) as container:
        assert container.stdout.readline() == "running\n"
        container.terminate()
        assert container.stdout.read() == "stopped\n"
    assert container.returncode == 0


def test_values_of_0_3_0_work_without_the_newer_defaults(default: Manifests) -> None:
    newer = "http mirror continuousBackup restore networkPolicy serviceAccountName nameOverride"
    reused = dict.fromkeys(newer.split())  # as after `helm upgrade --reuse-values`
    reused["jobs"] = reused["redis"] = {"podLabels": None, "podAnnotations": None}
    assert pod_templates(render(reused)) == pod_templates(default)
    assert "ServiceMonitor/kvstore-node" in render({**EVERYTHING, **reused})


def test_prefixes_reach_the_command_unchanged(everything: Manifests) -> None:
    (container,) = pod_templates(everything)["Job/kvstore-users-HASH"]["spec"]["containers"]
    assert [shlex.split(line)[1:] for line in container["command"][-1].splitlines()] == [
        ["role", "set", "app", "--read=it's $HOME", "--read-all", "--write=-x", "--admin"],
        ["user", "add", "shop"],
        ["user", "grant", "shop", "app"],
    ]


def test_a_job_gets_another_name_when_it_changes_because_kubectl_cannot_update_it() -> None:
    def jobs(**users: list[str]) -> set[str]:
        found = render({"auth": {"users": users}}).values()
        return {each["metadata"]["name"] for each in found if each["kind"] == "Job"}

    assert jobs(shop=[]).isdisjoint(jobs(shop=[], billing=[]))


def test_the_longest_release_name_gives_names_that_kubernetes_accepts() -> None:
    # A CronJob and a StatefulSet append 11 characters, and the result must fit in 63.
    for each in render(EVERYTHING, "x" * 53).values():
        limit = 52 if each["kind"] in ("CronJob", "StatefulSet") else 63
        assert len(each["metadata"]["name"]) <= limit


@pytest.mark.parametrize(
    ("values", "advice"),
    [
        ({"replicaCount": 2}, "use --set replicaCount=3"),
        ({"auth": {"enabled": True}}, "needs tls.secretName"),
        ({"backup": {"enabled": True}}, "needs backup.claimName"),
        ({**EVERYTHING, "backup": {"enabled": True, "claimName": "b"}}, "backup.tokenSecretName"),
        ({"mirror": {"enabled": True}}, "needs the other cluster"),
        ({**EVERYTHING, "mirror": MIRROR}, "needs mirror.source.tokenSecretName"),
        ({"mirror": {**MIRROR, "source": {"tokenSecretName": "t"}}}, "needs TLS"),
        ({"mirror": {**MIRROR, "extraArgs": ["--overwrite"]}}, "once by hand"),
        ({"continuousBackup": {"enabled": True}}, "needs either"),
        ({"continuousBackup": {"keep": 7}}, "keep"),
        ({"continuousBackup": {"url": "/backups"}}, "url"),
        ({**EVERYTHING, "continuousBackup": TO_S3}, "continuousBackup.tokenSecretName"),
        ({"replicas": 5}, "replicas"),
        ({"settings": {"replicas": 5}}, "use the value replicationFactor"),
        ({"settings": {"auth": "on"}}, "use the value auth.enabled"),
        ({**EVERYTHING, "settings": {"auth": False}}, "use the value auth.enabled"),
        ({"settings": {"data-dir": "/data"}}, "sets settings.data-dir itself"),
        ({"podAnnotations": {"scrape": True}}, "podAnnotations"),
        ({"podLabels": {"app.kubernetes.io/name": "db"}}, "remove it from podLabels"),
        ({"jobs": {"podLabels": {"app.kubernetes.io/component": "x"}}}, "remove it from podLabels"),
        ({"settings": {"memory_bytes": "1.5Gi"}}, "write 1536Mi"),
        ({**EVERYTHING, "restore": {"claimName": "b", "args": ["x"]}}, "restore.tokenSecretName"),
        ({"restore": {"claimName": "backups"}}, "needs restore.args"),
        ({"persistence": {"size": "10GB"}}, 'persistence.size is "10GB"'),
        ({"resources": {"limits": {"memory": "1GiB"}}}, "resources.limits.memory is"),
        ({"jobs": {"resources": {"requests": {"memory": "512m"}}}}, "write 512Mi"),
    ],
)
def test_values_that_cannot_work_are_refused(values: dict[str, object], advice: str) -> None:
    refused = helm("template", "kvstore", "--is-upgrade", values=values)
    assert refused.returncode != 0
    assert advice in refused.stderr


def test_http_gateways_accept_the_names_of_their_service(everything: Manifests) -> None:
    command, *words = container_of(everything, "kvstore-http")["args"]
    short, in_namespace, *longer = parser_of(command).read(words).allow_host
    assert short == in_namespace.partition(".")[0] == "kvstore-http"
    assert longer == [f"{in_namespace}.svc", f"{in_namespace}.svc.cluster.local", "kv.example.com"]


def test_http_gateways_can_be_added_to_the_values_of_an_older_release() -> None:
    manifests = render({"http": {"enabled": True, "port": None, "replicaCount": None}})
    assert manifests["Service/kvstore-http"]["spec"]["ports"][0]["port"] == 7080
    assert manifests["Deployment/kvstore-http"]["spec"]["replicas"] == 2


def test_gateways_take_a_prefix_with_a_hash_tag() -> None:
    manifests = render({"redis": {"enabled": True, "prefix": "{jobs}/"}})
    assert "--prefix={jobs}/" in container_of(manifests, "kvstore-redis")["args"]


@pytest.mark.parametrize(("timeout", "grace_s"), [("60s", 140), (60, 140), ("2m", 260)])
def test_a_gateway_has_twice_its_timeout_to_stop(timeout: str | int, grace_s: int) -> None:
    manifests = render({"redis": {"enabled": True, "timeout": timeout}})
    assert f"--timeout={timeout}" in container_of(manifests, "kvstore-redis")["args"]
    pod = pod_templates(manifests)["Deployment/kvstore-redis"]["spec"]
    assert pod["terminationGracePeriodSeconds"] == grace_s


def test_a_size_in_the_notation_of_kubernetes_reaches_the_node() -> None:
    settings = settings_of(render({"settings": {"memory_bytes": "3Gi"}}), "kvstore-0")
    assert settings.memory_bytes == 3 << 30


def test_every_port_is_open_to_ipv4_and_ipv6(everything: Manifests) -> None:
    hosts = re.findall(r"listen=(\S+):\d+", json.dumps(pod_templates(everything)))
    assert hosts == ["[::]"] * 8


def render_parent(folder: Path, values: Mapping[str, object]) -> Manifests:
    """Renders the release `shop` of a chart that includes ours under each key of `values`."""
    shutil.copytree(CHART, folder / "charts" / "kvstore")
    dependencies = [
        {"name": "kvstore", "version": "*", "alias": alias, "condition": f"{alias}.enabled"}
        for alias in values
    ]
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
    (folder / "Chart.yaml").write_text(json.dumps(parent))
    return render(values, "shop", folder)


@pytest.mark.parametrize(
    "others",
    [{}, {"locks": {"nameOverride": "locks"}}, {"locks": {"enabled": False}}],
    ids=["alone", "beside a named one", "beside a disabled one"],
)
def test_one_alias_has_the_name_and_selector_of_0_3_0(
    tmp_path: Path, others: dict[str, object]
) -> None:
    nodes = render_parent(tmp_path, {"cache": {}, **others})["StatefulSet/shop-kvstore"]
    assert nodes["metadata"]["labels"]["helm.sh/chart"].startswith("cache-")
    assert nodes["spec"]["selector"]["matchLabels"]["app.kubernetes.io/name"] == "kvstore"


def test_two_aliases_in_a_parent_chart_share_no_name_and_no_pod(tmp_path: Path) -> None:
    aliases = ("cache", "Job_Locks", "unused")
    values = {alias: {**EVERYTHING, "enabled": alias != "unused"} for alias in aliases}
    manifests = render_parent(tmp_path, values)
    nodes = {name for name in manifests if name.startswith("StatefulSet/")}
    assert nodes == {"StatefulSet/shop-cache", "StatefulSet/shop-job-locks"}
    selector = manifests["Service/shop-cache"]["spec"]["selector"].items()
    pods = pod_templates(manifests).items()
    selected = [name for name, pod in pods if selector <= pod["metadata"]["labels"].items()]
    assert selected == ["StatefulSet/shop-cache"]


def test_each_kind_of_pod_gets_its_own_labels_and_annotations() -> None:
    kinds = ("redis", "http", "jobs", "mirror", "continuousBackup")
    values = {**EVERYTHING, "podLabels": {"of": "nodes"}, "podAnnotations": {"of": "nodes"}}
    for kind in kinds:
        marks = {"podLabels": {"of": kind}, "podAnnotations": {"of": kind}}
        values[kind] = EVERYTHING.get(kind, {}) | marks
    metadata = {name: each["metadata"] for name, each in pod_templates(render(values)).items()}
    assert all(each["labels"]["of"] == each["annotations"]["of"] for each in metadata.values())
    assert {name: each["labels"]["of"] for name, each in metadata.items() if "Job" not in name} == {
        "StatefulSet/kvstore": "nodes",
        "Deployment/kvstore-redis": "redis",
        "Deployment/kvstore-http": "http",
        "Deployment/kvstore-mirror": "mirror",
        "Deployment/kvstore-archive": "continuousBackup",
    }
    assert {each["labels"]["of"] for name, each in metadata.items() if "Job" in name} == {"jobs"}


def test_the_network_policy_admits_own_pods_everywhere_and_others_at_their_ports(
    everything: Manifests,
) -> None:
    spec = everything["NetworkPolicy/kvstore"]["spec"]
    own, clients, monitoring = spec["ingress"]
    assert own == {"from": [{"podSelector": spec["podSelector"]}]}
    for pod in pod_templates(everything).values():
        assert spec["podSelector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
    assert clients == {
        "from": [{"podSelector": {}}],
        "ports": [{"port": 7001}, {"port": 6379}, {"port": 7080}],
    }
    assert monitoring == {"from": [{"namespaceSelector": {}}], "ports": [{"port": 7010}]}


def test_an_empty_list_of_clients_admits_nobody() -> None:
    manifests = render({"networkPolicy": {"enabled": True, "clients": []}})
    assert len(manifests["NetworkPolicy/kvstore"]["spec"]["ingress"]) == 1


def test_a_stuck_backup_ends_before_the_next_night(everything: Manifests) -> None:
    job = everything["CronJob/kvstore-backup"]["spec"]["jobTemplate"]["spec"]
    assert job["activeDeadlineSeconds"] < 24 * 3600


@pytest.mark.parametrize(
    ("members", "has_fourth_pod", "code", "drained"),
    [
        (["kvstore-0", "kvstore-2", "other-7"], False, 0, []),
        (["kvstore-2", "kvstore-3", "kvstore-10"], True, 0, ["kvstore-3", "kvstore-10"]),
        (None, False, 0, []),
        (None, True, 3, []),
    ],
    ids=["same size", "fewer nodes", "cluster down", "cluster down and fewer nodes"],
)
def test_a_rollback_drains_the_nodes_that_it_stops(
    tmp_path: Path, members: list[str] | None, has_fourth_pod: bool, code: int, drained: list[str]
) -> None:
    hook = render({})[ROLLBACK_HOOKS[0]]
    assert hook["metadata"]["annotations"]["helm.sh/hook"] == "pre-rollback"
    nodes = f"printf '%s active\\n' {' '.join(members)}" if members else "exit 3"
    programs = {
        "kvstore": f'case "$*" in nodes*) {nodes} ;; *--wait) echo $3 ;; esac',
        "getent": f"exit {0 if has_fourth_pod else 2}",
    }
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    (container,) = hook["spec"]["template"]["spec"]["containers"]
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    ended = subprocess.run(container["command"], env=variables, capture_output=True, check=False)
    assert (ended.returncode, ended.stdout.decode().split()) == (code, drained)
