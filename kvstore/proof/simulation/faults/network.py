"""Faults of the network and of clients."""

from __future__ import annotations

from kvstore.proof.simulation.faults.scene import Scene, Undo, both_ways, cut, fault, no_end


@fault("isolate", "network", "clocks", lasts=2.0, weight=2.0)
def isolate(scene: Scene) -> Undo | None:
    """Cuts a node off from its peers, and sometimes from the clients too."""
    node = scene.a_target()
    others = [name for name in scene.machine_names() if name != node]
    if scene.random.random() < 0.5:
        # Clients still reach the node: a deposed leader must not serve them stale data.
        others = [name for name in scene.cluster.machines if name != node]
    return cut(scene, both_ways([node], others))


@fault("split", "network", lasts=2.0, weight=2.0)
def split(scene: Scene) -> Undo | None:
    """Splits all machines, including clients, into two sides."""
    names = scene.machine_names()
    scene.random.shuffle(names)
    middle = scene.random.randint(1, max(1, len(names) - 1))
    return cut(scene, both_ways(names[:middle], names[middle:]))


@fault("one way", "network", lasts=2.0, weight=2.0)
def one_way(scene: Scene) -> Undo | None:
    """Cuts some of a node's links in one direction only."""
    node = scene.a_target()
    others = [name for name in scene.cluster.machines if name != node]
    chosen = scene.random.sample(others, scene.random.randint(1, len(others))) if others else []
    outgoing = scene.random.random() < 0.5
    return cut(scene, [(node, each) if outgoing else (each, node) for each in chosen])


@fault("slow link", "network")
def slow_link(scene: Scene) -> Undo | None:
    """Slows down some of a node's links."""
    return _worsen(scene, slowness=scene.random.choice((10.0, 100.0, 1000.0)), loss=0.0)


@fault("lossy link", "network", lasts=2.0)
def lossy_link(scene: Scene) -> Undo | None:
    """Makes some of a node's links lose many packets."""
    return _worsen(scene, slowness=1.0, loss=scene.random.choice((0.2, 0.5, 0.9)))


def _worsen(scene: Scene, *, slowness: float, loss: float) -> Undo | None:
    names = scene.machine_names()
    node = scene.random.choice(list(scene.cluster.machines))
    chosen = scene.random.sample(names, scene.random.randint(1, len(names)))
    links = both_ways([node], [other for other in chosen if other != node])
    network = scene.cluster.network
    for link in links:
        network.worsen(link, slowness, loss)

    def mend() -> None:
        for link in links:
            network.mend(link, slowness, loss)

    return mend


@fault("reset", "network")
def reset(scene: Scene) -> Undo | None:
    """Resets a random connection of a client or a node."""
    machines = [*scene.clients, *scene.cluster.machines.values()]
    channels = [channel for machine in machines for channel in machine.channels]
    if not channels:
        return None
    scene.random.choice(channels).reset("connection reset by a fault")
    return no_end


@fault("client cut off", "network")
def client_cut_off(scene: Scene) -> Undo | None:
    """Cuts a client off from some nodes."""
    client = scene.random.choice(scene.clients).name
    nodes = list(scene.cluster.machines)
    chosen = scene.random.sample(nodes, scene.random.randint(1, len(nodes)))
    return cut(scene, both_ways([client], chosen))


@fault("client vanishes", "network")
def client_vanishes(scene: Scene) -> Undo | None:
    """Kills a client's process in the middle of its operations."""
    client = scene.random.choice(scene.clients)
    if client.loop is None:
        return None
    client.vanish()

    def come_back() -> None:
        if not client.is_stopping:
            client.start()

    return come_back
