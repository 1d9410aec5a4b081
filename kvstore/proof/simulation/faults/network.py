"""Faults of the network and of clients."""

from kvstore.proof.simulation.faults.context import (
    FaultContext,
    Undo,
    cut_links,
    fault,
    links_between,
    no_undo,
)


@fault("isolate", "network", "clocks", duration=2.0, weight=2.0)
def isolate(context: FaultContext) -> Undo | None:
    """Cuts a node off from its peers, and sometimes from the clients too."""
    node = context.random_target()
    others = [name for name in context.machine_names() if name != node]
    if context.random.random() < 0.5:
        # Clients still reach the node: a deposed leader must not serve them stale data.
        others = [name for name in context.cluster.machines if name != node]
    return cut_links(context, links_between([node], others))


@fault("split", "network", duration=2.0, weight=2.0)
def split(context: FaultContext) -> Undo | None:
    """Splits all machines, including clients, into two sides."""
    names = context.machine_names()
    context.random.shuffle(names)
    middle = context.random.randint(1, max(1, len(names) - 1))
    return cut_links(context, links_between(names[:middle], names[middle:]))


@fault("one way", "network", duration=2.0, weight=2.0)
def one_way(context: FaultContext) -> Undo | None:
    """Cuts some of a node's links in one direction only."""
    node = context.random_target()
    others = [name for name in context.cluster.machines if name != node]
    chosen = context.random.sample(others, context.random.randint(1, len(others))) if others else []
    outgoing = context.random.random() < 0.5
    return cut_links(context, [(node, each) if outgoing else (each, node) for each in chosen])


@fault("slow link", "network")
def slow_link(context: FaultContext) -> Undo | None:
    """Slows down some of a node's links."""
    return _degrade_links(context, slowness=context.random.choice((10.0, 100.0, 1000.0)), loss=0.0)


@fault("lossy link", "network", duration=2.0)
def lossy_link(context: FaultContext) -> Undo | None:
    """Makes some of a node's links lose many packets."""
    return _degrade_links(context, slowness=1.0, loss=context.random.choice((0.2, 0.5, 0.9)))


def _degrade_links(context: FaultContext, *, slowness: float, loss: float) -> Undo | None:
    names = context.machine_names()
    node = context.random.choice(list(context.cluster.machines))
    chosen = context.random.sample(names, context.random.randint(1, len(names)))
    links = links_between([node], [other for other in chosen if other != node])
    network = context.cluster.network
    for link in links:
        network.degrade(link, slowness, loss)

    def restore() -> None:
        for link in links:
            network.restore(link, slowness, loss)

    return restore


@fault("reset", "network")
def reset(context: FaultContext) -> Undo | None:
    """Resets a random connection of a client or a node."""
    machines = [*context.clients, *context.cluster.machines.values()]
    channels = [channel for machine in machines for channel in machine.channels]
    if not channels:
        return None
    context.random.choice(channels).reset("connection reset by a fault")
    return no_undo


@fault("client cut off", "network")
def client_cut_off(context: FaultContext) -> Undo | None:
    """Cuts a client off from some nodes."""
    client = context.random.choice(context.clients).name
    nodes = list(context.cluster.machines)
    chosen = context.random.sample(nodes, context.random.randint(1, len(nodes)))
    return cut_links(context, links_between([client], chosen))


@fault("client vanishes", "network")
def kill_client(context: FaultContext) -> Undo | None:
    """Kills a client's process in the middle of its operations."""
    client = context.random.choice(context.clients)
    if client.loop is None:
        return None
    client.kill()

    def restart() -> None:
        if not client.is_stopping:
            client.start()

    return restart
