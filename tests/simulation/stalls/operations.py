"""The planned operations. Each returns once the cluster has settled again."""

from kvstore.client.admin.backup import snapshot_events
from kvstore.client.admin.stopping import StopCheck
from kvstore.cluster.ids import group_of
from kvstore.cluster.levels import BASE_LEVEL, LEVEL
from kvstore.proof.simulation.backups import simulated_backups
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import LOAD_USER, MachineState
from kvstore.security.access import Role
from tests.simulation.access.site import Site
from tests.simulation.stage import Program
from tests.simulation.stalls.callers import Callers

BALANCING_S = 2.5
"""Within this time, each leader has twice looked for a better node."""


def settle(site: Site) -> None:
    """Waits until no partition moves, and each is led by its preferred leader."""

    def is_settled() -> bool:
        nodes = {node.replica_id: node for node in site.cluster.nodes}
        return all(
            not info.is_moving
            and (node := nodes.get(info.preferred_leader)) is not None
            and (replica := node.host.replicas.get(group_of(info.partition))) is not None
            and replica.is_leader
            for info in site.cluster.newest_map().partitions
        )

    site.until(is_settled)


def may_stop(site: Site, node: SimulatedNode) -> bool:
    return site.operator.run(StopCheck((node.name,)).ask(site.operator.kv)).is_ok


def _stop(site: Site, node: SimulatedNode) -> None:
    node.stop()
    site.until(lambda: node.state is MachineState.DOWN)


def _restart(site: Site, node: SimulatedNode, down_s: float) -> None:
    _stop(site, node)
    site.wait(down_s)
    node.start()
    site.until(lambda: node.is_up and node.server.is_serving)


def stop_and_start(site: Site, _callers: Callers) -> None:
    """The node stays down until its peers and the clients have given up on it."""
    _restart(site, site.leader(0), BALANCING_S)
    settle(site)


def rolling_restart(site: Site, _callers: Callers) -> None:
    """Stops each node as soon as `kvstore node ok-to-stop` allows it."""
    random = site.cluster.kernel.random("restarts")
    for node in site.cluster.nodes:
        while not may_stop(site, node):
            site.wait(0.05)
        _restart(site, node, random.uniform(0.2, 1.5))
    settle(site)


def upgrade(site: Site, _callers: Callers) -> None:
    """A rolling restart that waits for the leaders after each node, and ends at our level."""
    assert site.cluster.newest_map().level == BASE_LEVEL
    for node in site.cluster.nodes:
        node.level = LEVEL
        _restart(site, node, 0.5)
        settle(site)
    site.until(lambda: site.cluster.newest_map().level == LEVEL)


def join_and_drain(site: Site, _callers: Callers) -> None:
    old, new = site.meta_leader(), site.cluster.add_node()
    new.start()
    site.until(lambda: site.cluster.newest_map().partitions_of(new.replica_id))
    settle(site)
    site.operator.run(site.operator.kv.reshape("drain", old.name))
    site.until(lambda: not site.cluster.newest_map().partitions_of(old.replica_id))
    settle(site)
    _stop(site, old)
    site.wait(BALANCING_S)


def gather_and_spread(site: Site, _callers: Callers) -> None:
    site.operator.run(site.operator.kv.gather_leaders("n1"))
    settle(site)
    site.operator.run(site.operator.kv.spread_leaders())
    settle(site)


def change_replicas(site: Site, _callers: Callers) -> None:
    for replicas in (5, 3) if len(site.cluster.nodes) == 5 else (1, 3):
        site.operator.run(site.operator.kv.configure(replicas=replicas))
        site.until(
            lambda replicas=replicas: all(
                len(info.settled) == replicas for info in site.cluster.newest_map().partitions
            )
        )
        settle(site)


def backup(site: Site, _callers: Callers) -> None:
    site.add_user(Role(LOAD_USER, read=(b"",), is_admin=True))
    program = Program(site, "backup", None)  # has the certificate of LOAD_USER

    async def back_up():
        return [event async for event in snapshot_events(program.kv._core)]

    with simulated_backups(site.cluster, [program]):
        for _ in range(5):
            assert program.run(back_up())
            site.wait(0.2)


def renew_certificates(site: Site, callers: Callers) -> None:
    """The simulator has no TLS. New certificates only affect new connections, so this is the worst
    case: all clients connect again."""
    for _ in range(5):
        for program in callers.programs:
            for channel in list(program.channels):
                channel.reset("the certificate was renewed")
        site.wait(0.4)


def change_users(site: Site, _callers: Callers) -> None:
    site.add_user(Role("ada", read=(b"ada/",)))
    site.manage(lambda users: users.grant("app", "ada"))
    site.wait(0.5)
    site.manage(lambda users: users.revoke("app", "ada"))
    site.manage(lambda users: users.remove("ada"))
    site.wait(0.5)


OPERATIONS = (
    stop_and_start,
    rolling_restart,
    upgrade,
    join_and_drain,
    gather_and_spread,
    change_replicas,
    backup,
    renew_certificates,
    change_users,
)
