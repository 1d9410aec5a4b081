"""Runs OpenTofu, or else Terraform, with the manual's backend."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.http.support import ROOT, TIMEOUT_S, Http, code_of

PROGRAM = (
    shutil.which("tofu")
    or shutil.which("tofu", path=ROOT / "build" / "programs" / "bin")
    or shutil.which("terraform")
)
needs_terraform = pytest.mark.skipif(PROGRAM is None, reason="there is no tofu or terraform")


class Terraform:
    """An initialized working directory. It contacts nothing but the gateway."""

    def __init__(self, folder: Path, http: Http, configuration: str) -> None:
        self.folder = folder
        folder.mkdir(exist_ok=True)
        (folder / "main.tf").write_text(code_of("hcl", http) + configuration)
        (folder / "empty.tfrc").touch()
        self._environment = os.environ | {
            "CHECKPOINT_DISABLE": "1",
            "TF_CLI_CONFIG_FILE": str(folder / "empty.tfrc"),
            "TF_CLI_ARGS": "-no-color",
            "TF_HTTP_PASSWORD": http.token or "",
        }
        self.run("init")

    def start(self, line: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [PROGRAM, *line.split()],
            cwd=self.folder,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def run(self, line: str, *, fails: bool = False) -> str:
        with self.start(line) as process:
            output = process.communicate(timeout=TIMEOUT_S)[0]
        assert bool(process.returncode) == fails, output
        return output
