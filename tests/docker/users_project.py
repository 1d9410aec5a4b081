"""A user's Compose project on a real engine, and an inventory of all that a run could touch."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

IMAGE = os.environ.get("DOCKER_TEST_IMAGE", "")
"""An image of this checkout."""
DATA = "/var/lib/kvstore/data"
KVSTORE = (sys.executable, "-m", "kvstore")


def run(*words: str, cwd: Path | None = None) -> str:
    done = subprocess.run(words, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def node(name: str, nodes: str, **settings: object) -> dict[str, object]:
    """Returns the service of a small node."""
    variables = {"KVSTORE_NODE_ID": name, "KVSTORE_INITIAL_NODES": nodes, "KVSTORE_PARTITIONS": "2"}
    variables["KVSTORE_ALLOW_ANONYMOUS"] = "true"
    service = {"image": IMAGE, "pull_policy": "never", "healthcheck": {"disable": True}}
    return {**service, "environment": variables, **settings}


class UsersProject:
    """A folder with a compose file. The reports of chaos go beside that folder."""

    def __init__(self, command: list[str], parent: Path) -> None:
        self._command = command
        self.folder = parent / f"shop{os.getpid()}"
        self.folder.mkdir()
        self.name = self.folder.name

    def write(self, name: str, text: str) -> None:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o666)  # for the containers' user

    def write_compose_file(self, **sections: object) -> None:
        self.write("docker-compose.yml", json.dumps(sections))

    def compose(self, *words: str) -> str:
        return run(*self._command, *words, cwd=self.folder)

    @contextmanager
    def start_chaos(
        self, report: Path, *words: str, **variables: str
    ) -> Iterator[subprocess.Popen]:
        """Starts `kvstore chaos` in its own process group, as a shell does."""
        options = f"--compose docker-compose.yml --rate 40 --workload counter --report {report}"
        with subprocess.Popen(
            [*KVSTORE, "chaos", *options.split(), *words],
            cwd=self.folder,
            env=os.environ | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def chaos(self, report: Path, *words: str, **variables: str) -> tuple[int, str]:
        """Runs `kvstore chaos`, and returns its exit code and output."""
        with self.start_chaos(report, *words, **variables) as process:
            output = process.communicate()[0]
        return process.returncode, output

    def inventory(self) -> set[str]:
        """Lists all containers, images, networks and volumes, and the files of the project."""
        listings = {
            "ps --all": "{{.ID}} {{.Names}} {{.State}} {{.Networks}}",
            "images --all": "{{.ID}} {{.Repository}}:{{.Tag}}",
            "network ls": "{{.ID}} {{.Name}}",
            "volume ls": "{{.Name}}",
        }
        found = {
            f"{command}: {line}"
            for command, template in listings.items()
            for line in run("docker", *command.split(), "--format", template).splitlines()
        }
        for path in self.folder.rglob("*"):
            content = path.read_bytes() if path.is_file() else None
            found.add(f"{path}: {path.stat().st_mode:o} {path.stat().st_uid} {content!r}")
        return found
