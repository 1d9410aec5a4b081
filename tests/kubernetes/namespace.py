"""A temporary namespace with a release of the chart, and a pod that writes to it."""

import json
import os
import secrets
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.deploy.chart.rendering import CHART
from tests.deploy.chart.shell import run_shell
from tests.kubernetes.writer import Plan

TIMEOUT_S = 300
WAIT = f"--timeout={TIMEOUT_S}s"
NO_LOGINS = {"auth": "off"}
"""The settings with which a new release needs no logins."""
_USAGE = (
    "make test-kubernetes CONTEXT=NAME IMAGE=REPOSITORY:TAG NEXT_IMAGE=REPOSITORY:TAG"
    " RELEASED_IMAGE=REPOSITORY:TAG"
)
_REDIS_CLIENT = """
import socket, sys, time
for tries_left in reversed(range(30)):  # a Service routes to a pod some time after it is ready
    try:
        connection = socket.create_connection(("kvstore-redis", 6379), 10)
        break
    except OSError:
        if not tries_left:
            raise
        time.sleep(1)
connection.settimeout(60)
with connection.makefile("rw") as gateway:
    for command in sys.argv[1:]:
        print(command, end="\\r\\n", file=gateway, flush=True)
        print(gateway.readline(), end="")
"""


def required(name: str) -> str:
    """Returns a variable of the make target. No cluster is touched unless the caller names it."""
    return os.environ.get(f"KUBERNETES_TEST_{name}") or pytest.skip(f"{name} is missing: {_USAGE}")


def image_values(image: str) -> dict[str, Any]:
    repository, _, tag = image.rpartition(":")
    return {"image": {"repository": repository, "tag": tag}}


def until(condition: Callable[[], object], what: str) -> None:
    """Polls `condition`. A command may fail meanwhile, as `kvstore nodes` does in an election."""
    deadline_s, failure = time.monotonic() + TIMEOUT_S, ""
    while True:
        try:
            if condition():
                return
        except RuntimeError as problem:
            failure = f"; last failure: {problem}"
        assert time.monotonic() < deadline_s, f"timed out waiting until {what}{failure}"
        time.sleep(1)


def _run(command: Sequence[str], stdin: str = "") -> str:
    """Returns the command's output. If it fails, raises RuntimeError with its messages."""
    finished = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if finished.returncode:
        raise RuntimeError(f"{' '.join(command)}: {finished.stdout}{finished.stderr}")
    return finished.stdout


class Namespace:
    """Runs kubectl and helm in one namespace. The release is called kvstore."""

    def __init__(self, image: str, folder: Path) -> None:
        """`image` is the variable of the make target that names the first image."""
        self.folder = folder
        self.name = f"kvstore-test-{secrets.token_hex(4)}"
        self._context = required("CONTEXT")
        self._helm = ["helm", f"--kube-context={self._context}", "-n", self.name]
        self._values = image_values(required(image))

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return _run(["kubectl", f"--context={self._context}", "-n", self.name, *arguments], stdin)

    def shell(self, commands: str) -> str:
        """Runs commands of the manual in `folder`, with helm and kubectl set to this namespace."""
        kubectl = f"kubectl --context={self._context} -n {self.name}"
        programs = f'helm() {{ command {" ".join(self._helm)} "$@"; }}\n'
        programs += f'kubectl() {{ command {kubectl} "$@"; }}\n'
        return run_shell(programs + commands, self.folder)

    def apply(self, kind: str, name: str, **fields: object) -> None:
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
        self.kubectl("apply", "-f", "-", stdin=json.dumps(manifest))

    def helm(self, command: str, chart: Path = CHART, **values: object) -> None:
        """Installs or upgrades the release, with these values on top of the earlier ones."""
        merged = self._values | values
        _run([*self._helm, command, "kvstore", str(chart), WAIT, "-f", "-"], json.dumps(merged))
        self._values = merged

    def roll_back(self, **values: object) -> None:
        """Returns to the previous revision, which differed in these values."""
        _run([*self._helm, "rollback", "kvstore", "--wait", WAIT])
        self._values |= values

    def restore(self, claim: str, *arguments: str) -> None:
        """Runs `kvstore restore` in a claim, with the token in the Secret `operator-token`."""
        restore = {"claimName": claim, "args": arguments, "tokenSecretName": "operator-token"}
        values = json.dumps(self._values | {"restore": restore})
        only = "--show-only=templates/restore.yaml"
        job = _run([*self._helm, "template", "kvstore", str(CHART), only, "-f", "-"], values)
        self.kubectl("create", "-f", "-", stdin=job)
        outcome = ("get", "job/kvstore-restore", "-o", "jsonpath={.status.conditions[*].type}")
        until(lambda: self.kubectl(*outcome), "the restore has ended")
        conditions, log = self.kubectl(*outcome), self.kubectl("logs", "job/kvstore-restore")
        self.kubectl("delete", "job/kvstore-restore")
        assert "Fail" not in conditions, log

    def create_claim(self, name: str) -> None:
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        self.apply("PersistentVolumeClaim", name, spec=spec)

    def limit_memory(self) -> None:
        """Adds a quota, which makes the namespace refuse each pod without a memory limit."""
        self.apply("ResourceQuota", "memory", spec={"hard": {"limits.memory": "8Gi"}})
        self.kubectl("wait", "--for=jsonpath={.status.hard}", "resourcequota/memory", WAIT)

    def uninstall(self) -> None:
        _run([*self._helm, "uninstall", "kvstore"])
        until(lambda: not self.pods(), "the pods are gone")

    def wait_for_rollout(self) -> None:
        self.kubectl("rollout", "status", "statefulset/kvstore", WAIT)

    def kvstore(self, *arguments: str, pod: str = "kvstore-0") -> str:
        return self.kubectl("exec", pod, "--", "kvstore", "--timeout=30", *arguments)

    def redis(self, *commands: str) -> list[str]:
        """Sends commands to the gateway's Service, and returns the first line of each reply."""
        self.kubectl("rollout", "status", "deployment/kvstore-redis", WAIT)
        program = ("python", "-c", _REDIS_CLIENT)
        return self.kubectl("exec", "writer", "--", *program, *commands).splitlines()

    def pods(self) -> dict[str, Any]:
        """Returns the pods of the nodes, by name."""
        found = self.kubectl("get", "pods", "-l", "app.kubernetes.io/component=node", "-o", "json")
        return {pod["metadata"]["name"]: pod for pod in json.loads(found)["items"]}

    def replace_pod(self, pod: str) -> None:
        """Deletes a pod, and waits until its successor is ready."""
        before = self.pods()[pod]["metadata"]["uid"]
        self.kubectl("delete", "pod", pod)

        def is_back() -> bool:
            now = self.pods().get(pod)
            return bool(now and now["metadata"]["uid"] != before and is_ready(now))

        until(is_back, f"{pod} is back")

    def ready_endpoints(self, service: str) -> set[str]:
        """Returns the pods to which a Service sends connections."""
        label = f"kubernetes.io/service-name={service}"
        slices = json.loads(self.kubectl("get", "endpointslices", "-l", label, "-o", "json"))
        endpoints = [each for part in slices["items"] for each in part["endpoints"] or ()]
        return {each["targetRef"]["name"] for each in endpoints if each["conditions"]["ready"]}

    def start_writes(self, plan: Plan) -> None:
        """Starts the pod `writer`. Commands in that pod have the writer's credentials."""
        environment = {"KVSTORE_ENDPOINTS": "kvstore:7001", "KVSTORE_TOKEN": plan.token}
        if plan.is_encrypted:
            environment["KVSTORE_TLS_CA"] = "/tls/ca.crt"
        program = Path(__file__).with_name("writer.py").read_text()
        container = {
            "name": "writer",
            "image": "{repository}:{tag}".format_map(self._values["image"]),
            "imagePullPolicy": "IfNotPresent",
            "command": ["python", "-c", program, json.dumps(plan)],
            "env": [{"name": name, "value": value} for name, value in environment.items()],
            # Without a request, a busy machine would starve the client beyond its timeouts.
            "resources": {"requests": {"cpu": "250m"}, "limits": {"memory": "512Mi"}},
            "volumeMounts": [{"name": "tls", "mountPath": "/tls"}],
            "securityContext": {
                "runAsNonRoot": True,
                "allowPrivilegeEscalation": False,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            },
        }
        ca = {
            "secretName": "kvstore-tls",
            "optional": True,
            "items": [{"key": "ca.crt", "path": "ca.crt"}],
        }
        spec = {
            "containers": [container],
            "volumes": [{"name": "tls", "secret": ca}],
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
        }
        self.apply("Pod", "writer", spec=spec)
        self.kubectl("wait", "--for=condition=Ready", "pod/writer", WAIT)

    def stop_writes(self) -> None:
        self.kubectl("delete", "pod", "writer")

    def writes(self) -> list[str]:
        """Returns the writer's log: one line for each write."""
        return self.kubectl("logs", "writer").splitlines()

    def check_writes(self) -> None:
        """Checks that writes continue, that none has failed, and that all of them can be read."""
        before = len(self.writes())
        until(lambda: len(self.writes()) >= before + 10, "the writer goes on")
        writes = self.writes()
        failures = [line for line in writes if not line.startswith("acknowledged ")]
        assert not failures, failures
        stored = set(self.kvstore("scan", "--prefix", "test/", pod="writer").splitlines())
        expected = {f"{line.split()[1]}\tvalue" for line in writes}
        assert expected <= stored, f"lost: {expected - stored}"
        print(f"{len(writes)} writes so far, none failed or lost")


def is_ready(pod: Mapping[str, Any]) -> bool:
    conditions = pod["status"].get("conditions", ())
    return any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)


@contextmanager
def temporary_namespace(image: str = "IMAGE") -> Iterator[Namespace]:
    """Creates a namespace that admits only restricted pods, and deletes it with all its content."""
    namespace = Namespace(image, Path(tempfile.mkdtemp()))
    namespace.kubectl("create", "namespace", namespace.name)
    try:
        restricted = "pod-security.kubernetes.io/enforce=restricted"
        namespace.kubectl("label", "namespace", namespace.name, restricted)
        namespace.kubectl("wait", "--for=create", "serviceaccount/default", WAIT)
        yield namespace
    finally:
        shutil.rmtree(namespace.folder)
        namespace.kubectl("delete", "namespace", namespace.name, WAIT)
