"""Renders the chart as Helm would beside the objects of a running release."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).parents[3]
CHART = ROOT / "deploy" / "helm" / "kvstore"
HELM = shutil.which("helm") or shutil.which("helm", path=ROOT / "build" / "programs" / "bin")
needs_helm = pytest.mark.skipif(HELM is None, reason="needs helm: see tests/install_programs.sh")

_LOOKUP_IN_FILES = """
{{- define "kvstore.lookup" -}}
{{- (first .).Files.Get (printf "running/%s-%s" (index . 2) (last .)) -}}
{{- end }}
"""


class CommandFailed(RuntimeError):
    """A command of Helm or kubectl has failed. The message is its output."""


@dataclass
class Revision:
    objects: list[dict]
    hooks: list[dict]
    notes: str

    def hooks_for(self, event: str) -> list[dict]:
        """Returns the Jobs of an event such as pre-upgrade, in the order in which they run."""

        def annotation(job, name: str) -> str:
            return job["metadata"]["annotations"].get(f"helm.sh/{name}", "0")

        jobs = [job for job in self.hooks if event in annotation(job, "hook").split(",")]
        return sorted(jobs, key=lambda job: int(annotation(job, "hook-weight")))


def run_helm(*words: str, folder: Path) -> str:
    """Runs Helm without any cluster, and returns its output."""
    variables = {**os.environ, "KUBECONFIG": os.devnull}
    options = {"capture_output": True, "text": True, "env": variables, "cwd": folder}
    finished = subprocess.run([str(HELM), *words], check=False, **options)
    if finished.returncode:
        raise CommandFailed(finished.stderr)
    return finished.stdout


def render_beside(
    running: Iterable[dict], folder: Path, *options: str, is_new: bool = True
) -> Revision:
    """Renders the release kvstore with Helm's `options`, while `lookup` finds `running`.

    Unless it `is_new`, the release stands for one that an older chart has installed.
    """
    chart = folder / "chart"
    shutil.rmtree(chart, ignore_errors=True)
    shutil.copytree(CHART, chart)
    (chart / "templates" / "_lookup.tpl").write_text(_LOOKUP_IN_FILES)
    if not is_new:
        (chart / "templates" / "checks-of-new-release.yaml").unlink()
    (chart / "running").mkdir()
    for each in running:
        name = f"{each['kind']}-{each['metadata']['name']}"
        (chart / "running" / name).write_text(json.dumps(each))
    words = "install", "kvstore", str(chart), "--dry-run=client", "--output=json", *options
    release = json.loads(run_helm(*words, folder=folder))
    objects = list(filter(None, yaml.safe_load_all(release["manifest"])))
    hooks = [yaml.safe_load(hook["manifest"]) for hook in release["hooks"]]
    return Revision(objects, hooks, release["info"]["notes"])
