"""The faults of a round. Each is a generator that injects the fault, yields, and heals it."""


def no_fault(_stage, _gateway, _node):
    yield


def killed_gateway(_stage, gateway, _node):
    gateway.program.end_process()
    yield


def lost_requests(stage, gateway, _node):
    yield from _cut(stage, gateway.outbound)


def lost_responses(stage, gateway, _node):
    yield from _cut(stage, gateway.inbound)


def isolated_node(stage, _gateway, node):
    """The gateways still reach the node, which goes on as a leader for a while."""
    links = [(node.name, other.name) for other in stage.others(node)]
    yield from _cut(stage, links + [link[::-1] for link in links])


def killed_node(_stage, _gateway, node):
    node.kill()
    yield
    node.start()


def paused_node(_stage, _gateway, node):
    node.pause()
    yield
    node.resume()


def power_failure(stage, _gateway, _node):
    for node in (nodes := stage.cluster.nodes):
        node.crash()
    yield
    for node in nodes:
        node.start()


def stalled_disks(stage, _gateway, node):
    """Reads go on, and writes stay in doubt in the log of `node`."""
    for each in stage.others(node):
        each.disk_speed.hangs = 1
    yield
    for each in stage.others(node):
        each.disk_speed.hangs = 0


def _cut(stage, links):
    for link in links:
        stage.cluster.network.cut(*link)
    yield
    for link in links:
        stage.cluster.network.heal(*link)


FAULTS = (
    *(no_fault,) * 4,
    *(killed_gateway, lost_requests, lost_responses) * 2,
    *(stalled_disks,) * 2,
    *(isolated_node, killed_node, paused_node, power_failure),
)
