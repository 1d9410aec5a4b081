"""An operator who asks `kvstore node ok-to-stop`, and then really stops the nodes."""

import asyncio
from contextlib import contextmanager, suppress

from kvstore import KVStoreError
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.stopping import StopCheck
from tests.simulation.careless.site import a_site, edit
from tests.simulation.clusters import PARTITIONS
from tests.simulation.stage import key_in

FAILOVER_S = 6.0
"""Time for a few elections, and for a client to find the winners."""


class Operator:
    def __init__(self, site):
        self.site, self.admin = site, site.program()
        self.kv = self.admin.kv
        self._probes = 0

    def ask(self, *nodes, zones=()):
        return self.admin.run(StopCheck(nodes, zones).ask(self.kv))

    def status(self):
        return self.admin.run(self.kv.status(timeout_s=30))

    def settle(self):
        """Waits until all nodes have joined and caught up, and nothing is left to move."""
        for _ in range(120):
            self.site.wait(1.0)
            status = self.status()
            quorums = [each.quorum for each in (status.meta, *status.partitions)]
            if (
                status.is_healthy
                and status.shape.is_settled
                and len(status.nodes) == len(self.site.machines)
                and all(node.uptime_s > 1 for node in status.nodes)
                and all(each.nodes <= each.ready and not each.cut_links for each in quorums)
            ):
                return status
        raise AssertionError(f"the cluster does not settle: {status.shape}")

    def join(self, zone):
        machine = self.site.add_machine()
        edit(machine, zone=zone)
        machine.start()

    def groups_that_refuse_writes(self, within_s=FAILOVER_S):
        """Writes to the meta group and to each partition, and returns the groups that fail."""
        self._probes += 1

        async def succeeds(write):
            with suppress(TimeoutError):
                async with asyncio.timeout(within_s):
                    while True:
                        with suppress(KVStoreError):
                            await write()
                            return True
                        await asyncio.sleep(0.1)
            return False

        def add_user():
            self._probes += 1
            return UserManager(self.kv).add(f"probe-{self._probes}")

        async def probe():
            puts = [lambda each=each: self.kv.put(key_in(each), "x") for each in range(PARTITIONS)]
            return await asyncio.gather(*map(succeeds, [add_user, *puts]))

        return tuple(group for group, works in enumerate(self.admin.run(probe())) if not works)


@contextmanager
def an_operator(zones, seed=1, **settings):
    """Founds a cluster with a node for each letter of `zones`."""
    with a_site(seed, len(zones), **settings) as site:
        for machine, zone in zip(site.machines, zones, strict=True):
            edit(machine, zone=zone)
        site.start()
        site.wait(3.0)
        yield Operator(site)
