"""Simulated machines that run the real start-up code under a service manager, and their clients."""

import asyncio
import gc
from contextlib import contextmanager, suppress
from itertools import count

from structlog.testing import capture_logs

from kvstore import AsyncClient, KVStoreError, ScrubVerdict, Unavailable
from kvstore.cli.admin.status_summary import problems
from kvstore.client.admin.access import UserManager
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.proof.simulation.runtime.machine import MachineState
from kvstore.proof.simulation.runtime.process_loop import unraisable_errors_ignored
from kvstore.proof.simulation.runtime.trace import RunTrace
from kvstore.server.node.lifecycle import RESTARTS_IN_PROCESS, exit_error, start_node
from tests.simulation.clusters import a_cluster
from tests.simulation.stage import Stage

HEALS_WITHIN_S = 60
RESTART_S = 2.0


class Service:
    """Runs a node as systemd does. An exit with code 70 fails the test."""

    def __init__(self, cluster, machine):
        self.cluster = cluster
        self._machine = machine
        self._environment = cluster._environment_of(machine)
        self.advice = ""
        """The last line of a node that has exited with code 2."""

    async def run(self, loop):
        machine, self.advice = self._machine, ""
        while isinstance(problem := await self._run_once(loop), RESTARTS_IN_PROCESS):
            pass
        error = exit_error(problem, machine.settings)
        if error is None:
            raise problem
        if isinstance(error, Unavailable):
            machine.kernel.schedule_after(RESTART_S, machine.start)
        else:
            self.advice = str(error)
        machine.exit(loop)

    async def _run_once(self, loop):
        machine = self._machine
        try:
            node = await start_node(machine.settings, self._environment.dependencies(loop))
        except (KVStoreError, OSError) as problem:
            return problem
        machine.running, machine.replica_id = node, node.me
        problem = await node.failed
        machine.running = None
        await node.abandon()
        return problem

    async def stop(self, node, loop):
        await node.stop()
        self._machine.exit(loop)


class Site(Stage):
    """A cluster whose nodes stay down until the test starts them."""

    def __init__(self, cluster, log):
        super().__init__(cluster)
        self.log = log
        self.keys, self.users = set(), set()
        """What the cluster has acknowledged."""
        cluster.step_downs.on_step_down = lambda *_: None  # it assumes equal timers
        for machine in self.machines:
            machine.process = Service(cluster, machine)

    @property
    def machines(self):
        return list(self.cluster.machines.values())

    def add_machine(self):
        machine = self.cluster.add_node()
        machine.process = Service(self.cluster, machine)
        return machine

    def retire(self, machine):
        """Returns a machine with the address, settings and volume of `machine`, which is wiped."""
        machine.kill()
        name = f"retired-{len(self.cluster.copies)}"
        old = SimulatedNode(self.cluster, name, machine.replica_id, machine.settings)
        old.files, old.engine = machine.files, machine.engine
        old.process = Service(self.cluster, old)
        self.cluster.copies[name] = old
        self.cluster.machine_by_address[old.original_address] = name
        machine.wipe("retired")
        return old

    def program_at(self, *machines, **options):
        """Returns a program whose endpoints are the current addresses of `machines`."""
        program, endpoints = self.program(), [each.settings.advertised_address for each in machines]
        program.kv = AsyncClient(
            endpoints,
            random=program.kernel.random(f"endpoints of {program.name}"),
            open_channel=program._open,
            **options,
        )
        return program

    def start(self, *machines):
        for machine in machines or self.machines:
            machine.start()

    def stop(self, machine):
        """Stops the node gracefully, and kills it if that takes long."""
        machine.stop()
        end_s = self.cluster.now_s + 3
        self.until(lambda: machine.state is MachineState.DOWN or self.cluster.now_s > end_s)
        machine.kill()

    def start_clients(self):
        """Writes keys and adds users from now on."""
        self.admin, writer = self.program(), self.program()
        self.heal()
        writer.run(writer.kv.cluster_map())
        writer.start(_repeat(lambda name: writer.kv.put(name, name), self.keys, 0.5))
        writer.start(_repeat(UserManager(writer.kv).add, self.users, 1.0))

    def heal(self):
        """Follows the advice of exits and of the status, until all nodes have caught up."""
        end_s = self.cluster.now_s + HEALS_WITHIN_S
        while wrong := self.admin.run(self._problems()):
            assert self.cluster.now_s < end_s, (wrong, self.log[-10:])
            for machine in self.machines:
                if machine.process.advice:
                    self._follow(machine.process.advice, machine)
                elif f"start {machine.name} on its own directory, or on an empty" in str(wrong):
                    self._follow("Move them away, and start with --rejoin", machine)
            self.wait(1.0)

    def _follow(self, advice, machine):
        if "Move them away" in advice:
            machine.wipe("moved away")
        if "with --rejoin" in advice:
            edit(machine, rejoin=True)
        else:
            assert "in place of --initial-nodes" in advice
            edit(machine, initial_nodes={}, join=(advice.partition("--join ")[2].split()[0],))
        machine.start()

    async def _problems(self):
        try:
            status = await self.admin.kv.status()
        except KVStoreError as problem:
            return [problem]
        if not status.shape or status.shape.moves:
            return [*problems(status), status.shape]
        return [
            *(each for each in problems(status) if "damaged data" not in each),
            *(group for group in (status.meta, *status.partitions) if group.pending_voters),
            *(node for node in status.nodes if node.map_epoch != status.epoch),
            *({each.name for each in self.machines} - status.shape.nodes.keys()),
        ]

    def assert_nothing_is_lost(self):
        keys, users, admin = set(self.keys), set(self.users), self.admin

        async def check():
            assert keys <= {key.decode() async for key in admin.kv.scan_keys()}
            assert users <= set((await UserManager(admin.kv).export()).users)
            while (found := {each.verdict for each in await admin.kv.scrub()}) != agreed:
                assert not found & {ScrubVerdict.DIVERGED, ScrubVerdict.UNDECIDED}

        agreed = {ScrubVerdict.AGREED}
        admin.run(check())


def edit(machine, **settings):
    """Changes the settings of the machine's next start."""
    machine.settings = machine.settings.model_copy(update=settings)


def list_of(*machines):
    """Returns the value of `initial_nodes` that names `machines`."""
    return {each.name: each.original_address for each in machines}


async def _repeat(write, acknowledged, pause_s):
    for number in count():
        with suppress(KVStoreError):
            await write(f"name-{number}")
            acknowledged.add(f"name-{number}")
        await asyncio.sleep(pause_s)


@contextmanager
def a_site(seed=1, nodes=3, **settings):
    with capture_logs() as log:
        site = Site(a_cluster(Kernel(seed, RunTrace()), None, nodes, **settings), log)
        try:
            yield site
        finally:
            with unraisable_errors_ignored():
                site.cluster.kernel.shut_down()
                gc.collect()
