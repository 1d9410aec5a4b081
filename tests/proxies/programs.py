"""Builds and drives the programs of examples/grpc."""

import asyncio
import fcntl
import json
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples" / "grpc"
NODE_MODULES = ROOT / "build" / "node" / "node_modules"
GO_LIBRARIES = Path("/usr/share/gocode")
LANGUAGES = ("node", "go")
LOCK_TTL_S = 2


@cache
def command_of(language: str) -> tuple[str | Path, ...]:
    """Returns the command that runs the example, or skips the test."""
    if language == "node":
        if not (shutil.which("node") and (NODE_MODULES / "@grpc").exists()):
            pytest.skip("needs Node.js and grpc-js: tests/install_programs.sh")
        return "node", EXAMPLES / "node" / "main.js"
    tools = ("go", "protoc", "protoc-gen-go", "protoc-gen-go-grpc")
    if not (all(map(shutil.which, tools)) and (GO_LIBRARIES / "src/google.golang.org").exists()):
        pytest.skip("needs Debian's Go and grpc-go: tests/install_programs.sh")
    workspace = ROOT / "build" / "go"
    package = workspace / "src" / "recipes"
    package.mkdir(parents=True, exist_ok=True)
    environment = os.environ | {
        "GO111MODULE": "off",
        "GOPATH": f"{workspace}:{GO_LIBRARIES}",
        "GOCACHE": str(workspace / "cache"),
    }
    with (workspace / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # pytest's workers share one build
        shutil.copytree(EXAMPLES / "go", package, dirs_exist_ok=True)
        subprocess.run([EXAMPLES / "go" / "generate.sh"], cwd=package, check=True)
        subprocess.run(["go", "build", "-buildvcs=false"], cwd=package, env=environment, check=True)
    return (package / "recipes",)


class Program:
    """A running example."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def run(self, command: str) -> str:
        """Sends a command, and returns the first line of its output."""
        self._process.stdin.write(f"{command}\n".encode())
        return await self.read()

    async def read(self) -> str:
        line = await self._process.stdout.readline()
        assert line, "the example has exited"
        return line.decode().strip()

    async def follow(self, prefix: str, values: dict[str, str]) -> None:
        """Keeps `values` equal to what the follower has published last."""
        line = await self.run(f"follow {prefix}")
        while True:
            values.clear()
            values.update(json.loads(line))
            line = await self.read()


@asynccontextmanager
async def program(language: str, endpoints: Sequence[str]) -> AsyncIterator[Program]:
    process = await asyncio.create_subprocess_exec(
        *command_of(language),
        ",".join(endpoints),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={"PATH": os.environ["PATH"], "NODE_PATH": str(NODE_MODULES)},
        limit=1 << 24,
    )
    try:
        yield Program(process)
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()
