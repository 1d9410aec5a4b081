"""A pod of the chart as a local process, with an address of its own on the loopback interface."""

import http.client
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

from tests.support.warm_commands import start_command, warm_path

_PROBE_EVERY_S = 0.2


class Pod:
    """Runs the one container of a pod's template, and probes and restarts it as the kubelet does.

    `storage` has the folders `secrets` and `claims`. `resolve` replaces DNS names in a text.
    """

    def __init__(self, name: str, ip: str, template, storage: Path, resolve: Callable[[str], str]):
        self.name, self.ip, self.template = name, ip, template
        self._storage, self._resolve = storage, resolve
        (self._container,) = template["spec"]["containers"]
        self._folder = storage / "pods" / f"{name}-{time.monotonic_ns()}"
        self._folder.mkdir(parents=True)
        self._mounts = {
            each["mountPath"]: self._volume(each["name"])
            for each in self._container["volumeMounts"]
        }
        self._variables = self._read_variables()
        self.is_ready, self.restarts = False, 0
        self._ending = threading.Event()
        self._process = self._start()
        self._kubelet = threading.Thread(target=self._supervise, daemon=True)
        if template["spec"].get("restartPolicy") != "Never":
            self._kubelet.start()

    def log(self) -> str:
        return (self._folder / "log").read_text()

    def wait(self) -> int:
        """Returns the exit code of a Job's pod."""
        return self._process.wait()

    def execute(self, words: list[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command in the container, where the default endpoint is the pod's own port."""
        variables = {"KVSTORE_ENDPOINTS": f"{self.ip}:7001", **self._variables}
        local = [self._localize(word) for word in words]
        options = {"input": stdin, "capture_output": True, "text": True}
        return subprocess.run(local, env=variables, check=False, **options)

    def delete(self) -> None:
        """Leaves the Services, and stops the container."""
        self._end_supervision()
        if "lifecycle" in self._container:
            time.sleep(0.5)  # stands for the preStop hook, which waits longer for slower Services
        self._process.terminate()
        self._process.wait(self.template["spec"].get("terminationGracePeriodSeconds", 30))

    def kill(self) -> None:
        self._end_supervision()
        is_script = "command" in self._container  # which must stop its child
        self._process.send_signal(signal.SIGTERM if is_script else signal.SIGKILL)
        self._process.wait()

    def _end_supervision(self) -> None:
        self._ending.set()
        if self._kubelet.is_alive():
            self._kubelet.join()
        self.is_ready = False

    def _volume(self, name: str) -> Path:
        volumes = {each["name"]: each for each in self.template["spec"]["volumes"]}
        match volumes.get(name, {"persistentVolumeClaim": {"claimName": f"{name}-{self.name}"}}):
            case {"persistentVolumeClaim": {"claimName": claim}}:
                folder, secrets = self._storage / "claims" / claim, []
            case {"secret": secret}:
                folder, secrets = self._folder / name, [{"name": secret["secretName"], **secret}]
            case {"projected": {"sources": sources}}:
                folder, secrets = self._folder / name, [each["secret"] for each in sources]
            case _:
                folder, secrets = self._folder / name, []
        folder.mkdir(parents=True, exist_ok=True)
        for secret in secrets:
            source = self._storage / "secrets" / secret["name"]
            assert source.exists() or secret.get("optional"), f"{self.name} lacks {source.name}"
            for item in secret["items"]:
                (folder / item["path"]).symlink_to(source / item["key"])
        return folder

    def _read_variables(self) -> dict[str, str]:
        variables = {"PATH": warm_path(), "HOME": str(self._folder)}
        for each in self._container.get("env", ()):
            match each:
                case {"value": value}:
                    variables[each["name"]] = self._localize(value)
                case {"valueFrom": {"secretKeyRef": {"name": secret, "key": key}}}:
                    variables[each["name"]] = (self._storage / "secrets" / secret / key).read_text()
        return variables

    def _localize(self, text: str) -> str:
        """Replaces the names, addresses and paths that exist only in Kubernetes."""
        text = self._resolve(text.replace("$(POD_NAME)", self.name)).replace("[::]", self.ip)
        paths = rf"(?<![\w/.])({'|'.join(self._mounts)})(?!\w)"
        return re.sub(paths, lambda path: str(self._mounts[path[0]]), text)

    def _start(self) -> subprocess.Popen:
        command = self._container.get("command", [])
        words = [self._localize(word) for word in command + self._container.get("args", [])]
        with (self._folder / "log").open("a") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            if not command:
                return start_command(*words, env=self._variables, **options)
            folder = self._mounts.get(self._container.get("workingDir"), self._folder)
            return subprocess.Popen(words, env=self._variables, cwd=folder, **options)

    def _supervise(self) -> None:
        ready_at_s, alive_at_s = float("-inf"), time.monotonic()
        while not self._ending.wait(_PROBE_EVERY_S):
            now_s = time.monotonic()
            if self.passes("readinessProbe"):
                ready_at_s = now_s
            if self.passes("livenessProbe"):
                alive_at_s = now_s
            elif now_s - alive_at_s > self._grace_s("livenessProbe"):
                self.restart()
            is_running = self._process.poll() is None
            self.is_ready = is_running and now_s - ready_at_s < self._grace_s("readinessProbe")
            if not is_running and not self._ending.wait(1):
                self._process, self.restarts = self._start(), self.restarts + 1
                ready_at_s, alive_at_s = float("-inf"), time.monotonic()

    def restart(self) -> None:
        """Kills the container as a failed liveness probe does, so that it starts again."""
        self._process.kill()

    def _grace_s(self, kind: str) -> float:
        probe = self._container.get(kind, {})
        return probe.get("periodSeconds", 10) * probe.get("failureThreshold", 3)

    def passes(self, kind: str) -> bool:
        """Runs the container's readinessProbe or livenessProbe once."""
        if not (probe := self._container.get(kind)):
            return True
        ports = {each["name"]: each["containerPort"] for each in self._container["ports"]}
        connection = http.client.HTTPConnection(
            self.ip, ports[probe["httpGet"]["port"]], timeout=probe.get("timeoutSeconds", 1)
        )
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status == http.HTTPStatus.OK
        except OSError, http.client.HTTPException:
            return False
        finally:
            connection.close()
