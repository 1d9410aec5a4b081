"""A cluster of machines with TLS, the steps that its procedures share, and their judge."""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from itertools import count
from pathlib import Path
from random import Random

from kvstore import Client, ClusterStatus
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.security.tls import Tls
from tests.drills.commands import TIMEOUT_S, Job, Shell
from tests.drills.ledger import require_equal
from tests.drills.procedures.machine import Machine
from tests.drills.procedures.writer import Writer
from tests.support.waiting import block_until

PARTITIONS = 4
_MACHINES_MAX = 16
_CALL_TIMEOUT_S = 60


class Slip(StrEnum):
    NONE = "none"
    MISSPELT = "misspelt"
    UNEDITED = "unedited"
    INTERRUPTED = "interrupted"
    REPEATED = "repeated"
    OTHER_DOWN = "other-down"
    OLD_MACHINE = "old-machine"


class Fleet:
    """Three machines that were installed as docs/operate/deploying.md says, and a writer."""

    def __init__(self, folder: Path, seed: int, python: str = "") -> None:
        self.random = Random(seed)
        self.shell = Shell(folder)
        self.certs = folder / "certs"
        self.python = python
        """The interpreter of the release that new machines get, or "" for this checkout."""
        self.members: dict[str, Machine] = {}
        self.removed_names: list[str] = []
        self.writer: Writer | None = None
        self._addresses = (f"{HOST}:{port}" for port in free_ports(HOST, _MACHINES_MAX))
        self._numbers = count(1)
        self._shared: dict[str, object] = {"partitions": PARTITIONS}
        """The settings that all machines have in common."""

    def install(self) -> None:
        addresses = {f"n{number}": next(self._addresses) for number in (1, 2, 3)}
        self._shared["initial_nodes"] = ",".join(f"{n}={at}" for n, at in addresses.items())
        for name, address in addresses.items():
            self.members[name] = self.new_machine(name, address)
            self.members[name].start()
        self.wait_until_healthy()
        self._shared["rejoin"] = True
        for machine in self.members.values():
            machine.settings["rejoin"] = True
        self.writer = Writer(self._client())

    def close(self) -> None:
        try:
            if self.writer is not None:
                self.writer.close()
        finally:
            self.shell.close()

    # Machines

    def new_machine(self, name: str, address: str = "") -> Machine:
        """Returns an empty machine on which `node_id` and `listen` have been edited."""
        folder = self.shell.folder / f"machine-{next(self._numbers)}"
        listen = address or next(self._addresses)
        machine = Machine(
            self.shell, folder, self.python, **self._shared, node_id=name, listen=listen
        )
        self.certify(machine)
        return machine

    def certify(self, machine: Machine, *options: str) -> None:
        line = " ".join((f"certs create {self.certs} --nodes {machine.name}", *options))
        self.shell.run(line, token_file="")
        machine.install_certificate(self.certs, machine.name)

    def new_name(self) -> str:
        """Returns the name of a removed node, or one that was never used."""
        if self.removed_names and self.random.random() < 0.7:
            return self.removed_names.pop()
        return f"n{next(self._numbers) + 3}"

    def any_member(self, *except_for: Machine) -> Machine:
        return self.random.choice([m for m in self.members.values() if m not in except_for])

    @contextmanager
    def other_down(self, slip: Slip, *except_for: Machine) -> Iterator[Machine | None]:
        """Keeps another member down during the block, if that is the `slip`."""
        other = self.any_member(*except_for) if slip is Slip.OTHER_DOWN else None
        if other is not None:
            other.kill()
        yield other
        if other is not None:
            other.start()

    # Commands

    def start(self, line: str) -> Job:
        options = f"--endpoints {self._endpoints()} --tls-ca {self.certs}/ca.pem"
        return self.shell.start(f"{line} {options}", token_file="")

    def run(self, line: str) -> Job:
        return self.start(line).succeed()

    def require_refusal(self, line: str, cause: str) -> None:
        job = self.start(line).wait()
        assert job.code in (2, 5), job
        assert cause in " ".join(job.output.split()), job

    def stop_safely(self, machine: Machine) -> None:
        self.run(f"node ok-to-stop {machine.name} --wait")
        machine.stop()
        assert machine.job.code == 0, machine.job

    def wait_until_healthy(self) -> None:
        for machine in self.members.values():
            machine.wait_for_log("event=serving")
        self.run("status --wait")

    def wait_until_settled(self) -> None:
        def is_settled() -> bool:
            return self.start("rebalance status").wait().code == 0

        block_until(is_settled, "rebalancing has settled", within_s=TIMEOUT_S)

    # The judge

    def status(self) -> ClusterStatus:
        """Returns a status that has the placement of the partitions."""
        with self._client() as kv:
            while (status := kv.status()).shape is None:
                self.writer.wait_for_writes(1)
        return status

    def judge(self) -> None:
        """Requires a healthy cluster of exactly the members, with every acknowledged write."""
        self.wait_until_healthy()
        self.writer.wait_for_writes()
        expected = {name: machine.address for name, machine in self.members.items()}

        def has_all_members() -> bool:
            return {node.node_id: node.address for node in self.status().nodes} == expected

        block_until(has_all_members, f"the map has {expected}", within_s=TIMEOUT_S)
        assert all(machine.is_running for machine in self.members.values())
        acknowledged = self.writer.ledger.state
        with self._client() as kv:
            found = {key.decode(): value for key, value in kv.scan(prefix="app/")}
        require_equal({key: found.get(key) for key in acknowledged}, acknowledged, "at the end")

    def _endpoints(self) -> str:
        return ",".join(machine.address for machine in self.members.values())

    def _client(self) -> Client:
        return Client(self._endpoints(), tls=Tls(self.certs / "ca.pem"), timeout_s=_CALL_TIMEOUT_S)
