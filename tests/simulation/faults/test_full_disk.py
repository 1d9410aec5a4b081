"""A disk that is full at the wrong moment."""

from kvstore.cluster.levels import LEVEL
from kvstore.proof.simulation.faults import profile_named
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.run import SimulationRun
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.trace import RunTrace
from kvstore.server.node.datadir.identity import read_identity


def written_level(node: SimulatedNode) -> int:
    identity = read_identity(node.files, str(node.settings.data_dir))
    return -1 if identity is None else identity.level


def test_the_feature_level_is_persisted_once_the_disk_has_space_again() -> None:
    """Until then, an older release would wrongly assume that it can read the directory."""
    run = SimulationRun(1, profile_named("calm"), RunTrace(None), ())
    kernel, nodes = run.kernel, list(run.cluster.machines.values())

    def has_level(level: int) -> bool:
        maps = [node.host.meta.map for node in nodes if node.is_up]
        return len(maps) == len(nodes) and all(each and each.level >= level for each in maps)

    for node in nodes:
        node.founding_level = 0
        node.start()
    assert kernel.run_until(10 * NS_PER_S, lambda: has_level(0))
    full = nodes[-1]
    # The entries that raise the level must still fit in the node's log.
    assert kernel.run_until(20 * NS_PER_S, lambda: written_level(nodes[0]) > 0)
    full.files.capacity_bytes = full.files.used_bytes
    assert kernel.run_until(20 * NS_PER_S, lambda: has_level(LEVEL))
    assert [written_level(node) for node in nodes] == [LEVEL, LEVEL, 0]
    full.files.capacity_bytes = None
    assert kernel.run_until(30 * NS_PER_S, lambda: written_level(full) == LEVEL)
    kernel.shut_down()
