"""A fake chaos target that records what is done to it."""

from pathlib import Path

from kvstore.errors import Unavailable
from kvstore.proof.chaos.leftovers import Leftovers
from kvstore.proof.chaos.target import ChaosTarget, ClockMove, ClusterPart


class FakeTarget(ChaosTarget):
    """Three nodes. The action named by `fails_at` raises Unavailable."""

    name = "local"
    endpoints = "127.0.0.1:1"

    def __init__(self, fails_at: str = "") -> None:
        super().__init__()
        self.nodes = ("n1", "n2", "n3")
        self._fails_at = fails_at
        self.done: list[str] = []
        self.moves: list[tuple[str, ClockMove]] = []
        self.crash_report: str | None = None

    def why_unsupported(self, part: ClusterPart) -> str | None:
        return None

    async def open(self, parts: frozenset[ClusterPart], folder: Path) -> None:
        self._record("open")

    async def close(self) -> None:
        self._record("close")

    def leftovers(self, folder: Path) -> Leftovers:
        return Leftovers()

    async def kill(self, node: str) -> None:
        self._record(f"kill {node}")

    async def start(self, node: str) -> None:
        self._record(f"start {node}")

    async def start_all(self) -> None:
        self._record("start all")

    async def pause(self, node: str) -> None:
        self._record(f"pause {node}")

    async def resume(self, node: str) -> None:
        self._record(f"resume {node}")

    async def move_clocks(self, node: str, move: ClockMove) -> None:
        self.moves.append((node, move))

    async def describe_crashed_node(self) -> str | None:
        return self.crash_report

    def _record(self, what: str) -> None:
        self.done.append(what)
        if what == self._fails_at:
            raise Unavailable(f"{what} did not work")
