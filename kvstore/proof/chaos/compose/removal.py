"""Removes what the compose project of a run has created, and nothing else.

This needs no compose file. The engine finds containers, networks and volumes by the project's
label, which the user's own do not have, and the images by the project's name.
"""

import json
import re
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.errors import Unavailable
from kvstore.proof.chaos.compose.engine import docker

PROJECT_LABEL: Final = "com.docker.compose.project"
BUILD_LOG: Final = "build.log"
_EARLIER_IMAGES: Final = "earlier-images"
_LAYER: Final = re.compile(r"^ ---> ([0-9a-f]{12})\s*$", re.MULTILINE)
_STEP_CONTAINER: Final = re.compile(r"^ ---> Running in ([0-9a-f]{12})\s*$", re.MULTILINE)
_SHORT_ID: Final = slice(len("sha256:"), len("sha256:") + 12)
_REMOVE: Final = (
    f"import pathlib, sys; from {__name__} import remove_project;"
    " remove_project(sys.argv[1], pathlib.Path(sys.argv[2]))"
)
_PASSES_MAX: Final = 10
_SETTLE_S: Final = 1.0
"""How long the engine gets to finish the requests of a command that was killed."""


def record_earlier_images(folder: Path) -> None:
    """Notes in `folder` which images exist before a build. Raises Unavailable or OSError."""
    (folder / _EARLIER_IMAGES).write_text(docker("images", "--all", "--quiet"))


def remove_project(project: str, folder: Path) -> None:
    """Removes all that `project` has created, whose build has its log in `folder`.

    Raises Unavailable if something stays.
    """
    problem: object = "it keeps returning"
    for number in range(_PASSES_MAX):
        removals = list(_removals(project, folder))
        if number and not removals:
            return
        for words in removals:
            try:
                docker(*words)
            except Unavailable as failure:
                problem = failure
        time.sleep(_SETTLE_S)
    raise Unavailable(f"a part of the Compose project {project} was not removed: {problem}")


def removal_command(project: str, folder: Path) -> list[str]:
    """Returns a command that calls `remove_project`, for the watchdog of a run."""
    return [sys.executable, "-P", "-c", _REMOVE, project, str(folder)]


def _removals(project: str, folder: Path) -> Iterator[list[str]]:
    """Yields the `docker` commands that remove what is left."""
    log = _read(folder / BUILD_LOG)
    own = ("--quiet", "--filter", f"label={PROJECT_LABEL}={project}")
    steps = set(_STEP_CONTAINER.findall(log))
    containers = docker("ps", "--all", *own).split()
    containers += steps.intersection(docker("ps", "--all", "--quiet").split()) if steps else ()
    if containers:
        yield ["rm", "--force", "--volumes", *containers]  # only their anonymous volumes
    for kind in ("network", "volume"):
        if names := docker(kind, "ls", *own).split():
            yield [kind, "rm", *names]
    tags = docker("images", "--format", "{{.Repository}}:{{.Tag}}", project)
    for image in (*tags.split(), *_intermediate_images(log, folder)):
        yield ["image", "rm", "--no-prune", image]


def _intermediate_images(log: str, folder: Path) -> list[str]:
    """Returns the untagged images that the build in `log` has added, children first.

    Without BuildKit, each step of a build leaves an image. The log names them all, except for those
    that the engine added to the last one after the build was killed.
    """
    layers = _LAYER.findall(log)
    if not layers:
        return []
    earlier = set(_read(folder / _EARLIER_IMAGES).split())
    new = set(docker("images", "--all", "--quiet").split()) - earlier
    images = {each: found for each in sorted(new) if (found := _inspect_image(each))}

    def lineage(image: str) -> list[str]:
        parent = images[image].get("Parent", "")[_SHORT_ID] if image in images else ""
        return [image, *lineage(parent)] if parent else [image]

    # Only this build can have used a layer of its own. The user may build on any other.
    is_last_own = layers[-1] in images and not images[layers[-1]]["RepoTags"]
    own = [e for e in images if e in layers or (is_last_own and layers[-1] in lineage(e))]
    # A tagged image is a base that the build has pulled, or one that the user has built meanwhile.
    needed = {layer for each in images if images[each]["RepoTags"] for layer in lineage(each)}
    return sorted(set(own) - needed, key=lambda each: -len(lineage(each)))


def _inspect_image(image: str) -> dict[str, str] | None:
    with suppress(Unavailable):  # removed meanwhile
        found: dict[str, str] = json.loads(docker("image", "inspect", image))[0]
        return found
    return None


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:  # the run has ended before it wrote the file
        return ""
