"""A release of the chart without Kubernetes, for the commands of the manual and the notes."""

import base64
import json
import random
import secrets
import shutil
import socketserver
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from tests.deploy.chart import forward_command
from tests.deploy.chart.pod import Pod
from tests.deploy.chart.rendering import CommandFailed, Revision, render_beside, run_helm
from tests.deploy.chart.shell import run_shell
from tests.deploy.chart.workloads import Workloads, await_ready
from tests.kubernetes import writer

_FORWARDERS = "".join(
    f'{name}() {{ "{sys.executable}" -IS "{forward_command.__file__}" {name} "$@"; }}\n'
    for name in ("helm", "kubectl")
)


class LocalRelease:
    """The release kvstore. Its pods are local processes, and its Secrets and claims are folders."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.workloads = Workloads(folder)
        self._revisions: list[Revision] = []
        self._objects: list[dict] = []
        self._jobs: dict[str, Pod] = {}
        self._pool = ThreadPoolExecutor(1)
        self._stop_writing = threading.Event()

    def close(self) -> None:
        self._stop_writing.set()
        self._pool.shutdown()
        self.workloads.close()

    def shell(self, commands: str) -> str:
        """Runs commands, in which helm and kubectl act on this release."""
        release, name = self, f"kvstore-{secrets.token_hex(8)}"

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                try:
                    reply = release._run(*json.loads(self.rfile.readline())), None
                except (CommandFailed, AssertionError) as problem:
                    reply = "", str(problem)
                self.wfile.write(json.dumps(reply).encode())

        with socketserver.ThreadingUnixStreamServer(f"\0{name}", Handler) as server:
            threading.Thread(target=server.serve_forever, args=[0.01]).start()
            try:
                return run_shell(
                    f"export RELEASE_SOCKET={name}\n{_FORWARDERS}{commands}", self.folder
                )
            finally:
                server.shutdown()

    def create_claim(self, name: str) -> None:
        (self.folder / "claims" / name).mkdir(parents=True)

    def start_writes(self, plan: writer.Plan) -> None:
        endpoints = self.workloads.resolve("kvstore.default.svc.cluster.local:7001")
        ca = self.folder / "secrets" / "kvstore-tls" / "ca.crt"
        self.outcomes: list[str] = []
        self._stop_writing.clear()

        def write() -> None:
            for outcome in writer.write_keys(plan, endpoints, str(ca), self._ready_gateway):
                self.outcomes.append(outcome)
                if self._stop_writing.is_set():
                    return

        self._writing = self._pool.submit(write)

    def writes(self) -> list[str]:
        if self._writing.done():
            self._writing.result()
        return list(self.outcomes)

    def stop_writes(self) -> None:
        self._stop_writing.set()
        self._writing.result()

    def _ready_gateway(self, kind: str) -> str:
        ready = [pod.ip for pod in self.workloads.pods[f"kvstore-{kind}"] if pod.is_ready]
        if not ready:
            raise ConnectionRefusedError(f"no {kind} gateway is ready")
        return random.choice(ready)

    def _run(self, words: list[str], stdin: str) -> str:
        match words:
            case ["helm", "template", *_]:
                return run_helm(*words[1:], folder=self.folder)
            case ["helm", *rest]:
                return self._helm(rest)
            case ["kubectl", "-n", "default", *rest] | ["kubectl", *rest]:
                return self._kubectl(rest, stdin) or ""
        raise AssertionError(words)

    def _helm(self, words: list[str]) -> str:
        match words:
            case ["install" | "upgrade" as command, "kvstore", _chart, *options]:
                revision = render_beside(self._existing(), self.folder, *options)
                return self._deploy(command, revision, wait="--wait" in options)
            case ["rollback", "kvstore", "--wait"]:
                return self._deploy("rollback", self._revisions[-2])
            case ["uninstall", "kvstore", "--wait"]:
                self.workloads.apply([])
                self._objects = [each for each in self._objects if "keep" in _annotations(each)]
                return ""
        raise AssertionError(f"not supported: helm {words}")

    def _existing(self) -> list[dict]:
        folders = {"Secret": "secrets", "PersistentVolumeClaim": "claims"}
        return self._objects + [
            {"kind": kind, "metadata": {"name": each.name}}
            for kind, folder in folders.items()
            for each in self.folder.glob(f"{folder}/*")
        ]

    def _deploy(self, command: str, revision: Revision, *, wait: bool = True) -> str:
        self._run_hooks(revision.hooks_for(f"pre-{command}"))
        self._revisions.append(revision)
        self._objects = revision.objects
        self.workloads.apply(revision.objects, wait=wait)
        self._run_hooks(revision.hooks_for(f"post-{command}"))
        return revision.notes

    def _run_hooks(self, jobs: list[dict]) -> None:
        for job in jobs:
            if (pod := self.workloads.start_job(job)).wait():
                raise CommandFailed(f"the Job {pod.name} has failed: {pod.log()}")

    def _kubectl(self, words: list[str], stdin: str) -> str | None:
        match words:
            case ["exec", pod, "--", *command] | ["exec", "-i", pod, "--", *command]:
                finished = self._pod(pod).execute(command, stdin if "-i" in words[:2] else "")
                if finished.returncode:
                    raise CommandFailed(finished.stdout + finished.stderr)
                return finished.stdout
            case ["create", "secret", "generic", name, *options]:
                self._create_secret(name, dict(each.split("=") for each in options[1::2]), stdin)
            case ["create", "-f", "-"]:
                self._start_job(yaml.safe_load(stdin))
            case ["create", "job", name, "--from", "cronjob/kvstore-backup"]:
                (cron_job,) = (each for each in self._objects if each["kind"] == "CronJob")
                self._start_job({"metadata": {"name": name}, **cron_job["spec"]["jobTemplate"]})
            case ["wait", "pod", "--for", "delete", *_]:
                pass  # an upgrade has already waited for the processes that it stops
            case ["wait", job, "--for", *_] if job in self._jobs:
                self._jobs[job].wait()
            case ["wait", pod, "--for", "condition=Ready", *_]:
                await_ready(self._pod(pod.removeprefix("pod/")))
            case ["get", job, "-o", "jsonpath={.status.conditions[0].type}"]:
                return "FailureTarget" if self._jobs[job].wait() else "SuccessCriteriaMet"
            case ["get", "secret", name, "-o", "jsonpath={.data.token}"]:
                token = (self.folder / "secrets" / name / "token").read_bytes()
                return base64.b64encode(token).decode()
            case ["logs", job]:
                return self._jobs[job].log()
            case ["delete", *what]:
                self._delete(what)
            case _:
                raise AssertionError(f"not supported: kubectl {words}")
        return None

    def _delete(self, words: list[str]) -> None:
        match words:
            case ["pvc", *claims, "--wait=false"]:
                self.workloads.doomed_claims.update(claims)
            case ["pvc", "-l", selector] if selector.endswith("component=node"):
                for claim in self.folder.glob("claims/data-kvstore-*"):
                    shutil.rmtree(claim)
            case ["statefulset", "kvstore"]:
                self._objects = [each for each in self._objects if each["kind"] != "StatefulSet"]
                self.workloads.apply(self._objects)
            case ["secret", name, "--ignore-not-found"]:
                shutil.rmtree(self.folder / "secrets" / name, ignore_errors=True)
            case ["pod", *pods]:
                self.workloads.replace(*pods)
            case [job]:
                self._jobs.pop(job).kill()
            case _:
                raise AssertionError(f"not supported: kubectl delete {words}")

    def _start_job(self, job: dict) -> None:
        self._jobs[f"job/{job['metadata']['name']}"] = self.workloads.start_job(job)

    def _pod(self, name: str) -> Pod:
        pods = (pod for pods in self.workloads.pods.values() for pod in pods)
        return next(pod for pod in pods if pod.name == name.removeprefix("deploy/"))

    def _create_secret(self, name: str, files: dict[str, str], stdin: str) -> None:
        (draft := self.folder / f"{name}.draft").mkdir()
        for key, file in files.items():
            text = stdin if file == "/dev/stdin" else (self.folder / file).read_text()
            (draft / key).touch(0o440 | 0o200)
            (draft / key).write_text(text)
        (self.folder / "secrets").mkdir(exist_ok=True)
        shutil.move(draft, self.folder / "secrets" / name)


def _annotations(manifest: dict) -> list[str]:
    return list((manifest["metadata"].get("annotations") or {}).values())
