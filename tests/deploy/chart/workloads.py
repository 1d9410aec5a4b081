"""The pods of a release as local processes, replaced in the order of Kubernetes' controllers."""

import itertools
import random
import re
import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.deploy.chart.pod import Pod
from tests.support.waiting import block_until

_NODES = "kvstore"


class Workloads:
    """Keeps the pods of StatefulSets and Deployments. Their files are in `storage`."""

    def __init__(self, storage: Path) -> None:
        self._storage = storage
        self._subnet = "127.{}.{}".format(*random.SystemRandom().sample(range(1, 255), 2))
        self._hosts = itertools.count(20)
        self._node_count = 0
        self.doomed_claims: set[str] = set()
        """Deleted claims, which last as long as their pods."""
        self.started: list[Pod] = []
        self.pods: dict[str, list[Pod]] = {}
        """The current pods, by the name of their workload."""
        self.before_last_node: Callable[[], None] = lambda: None
        """Called when a rollout has replaced all nodes but one."""

    def resolve(self, text: str) -> str:
        """Replaces the address of a node's pod by its own, and that of a Service by all of its."""
        domain = r"\.\w+\.svc\.cluster\.local"
        pod = rf"kvstore-(\d+)\.kvstore-nodes{domain}"
        text = re.sub(pod, lambda found: self._node_ip(int(found[1])), text)
        nodes = (f"{self._node_ip(number)}:7001" for number in range(self._node_count))
        return re.sub(rf"kvstore(-nodes)?{domain}:7001", ",".join(nodes), text)

    def apply(self, objects: list[dict], *, wait: bool = True) -> None:
        """Rolls the workloads out side by side until they are ready, and deletes all others.

        Without `wait`, pods that have not changed need not become ready.
        """
        kinds = ("StatefulSet", "Deployment")
        wanted = {
            each["metadata"]["name"]: each["spec"] for each in objects if each["kind"] in kinds
        }
        self._node_count = wanted.get(_NODES, {}).get("replicas", 0)
        gone = dict.fromkeys(self.pods, {"replicas": 0, "template": None})  # noqa: RUF024
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda item: self._roll_out(*item, wait), (gone | wanted).items()))

    def start_job(self, job: dict) -> Pod:
        return self._start(job["metadata"]["name"], job["spec"]["template"])

    def replace(self, *names: str) -> None:
        """Deletes the pods of some nodes at once, and starts their successors."""
        nodes = self.pods[_NODES]
        numbers = [number for number, pod in enumerate(nodes) if pod.name in names]
        _delete([nodes[number] for number in numbers])
        while self.doomed_claims:
            shutil.rmtree(self._storage / "claims" / self.doomed_claims.pop())
        for number in numbers:
            nodes[number] = self._start_node(number, nodes[number].template)

    def close(self) -> None:
        for pod in self.started:
            pod.kill()

    def _roll_out(self, name: str, spec: dict, wait: bool) -> None:
        pods, count, template = self.pods.setdefault(name, []), spec["replicas"], spec["template"]
        _delete(pods[count:])
        del pods[count:]
        for number in range(len(pods), count):
            is_node = name == _NODES
            pods.append(
                self._start_node(number, template) if is_node else self._start(name, template)
            )
        for number in reversed(range(count)):
            if (old := pods[number]).template == template:
                if not wait:
                    continue
            elif name == _NODES:
                if number == 0:
                    self.before_last_node()
                old.delete()
                pods[number] = self._start_node(number, template)
            elif spec.get("strategy") == {"type": "Recreate"}:
                old.delete()
                pods[number] = self._start(name, template)
            else:
                pods[number] = await_ready(self._start(name, template))
                old.delete()
            await_ready(pods[number])

    def _node_ip(self, number: int) -> str:
        return f"{self._subnet}.{number + 1}"

    def _start_node(self, number: int, template: dict) -> Pod:
        return self._start(f"{_NODES}-{number}", template, self._node_ip(number))

    def _start(self, name: str, template: dict, ip: str = "") -> Pod:
        ip = ip or f"{self._subnet}.{next(self._hosts)}"
        self.started.append(pod := Pod(name, ip, template, self._storage, self.resolve))
        return pod


def await_ready(pod: Pod) -> Pod:
    block_until(lambda: pod.is_ready, f"{pod.name} is ready")
    return pod


def _delete(pods: list[Pod]) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(Pod.delete, pods))
