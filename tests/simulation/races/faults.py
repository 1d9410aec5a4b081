"""The faults that a race may name. Each begins just before some message would be delivered.

A fault is a generator that injects it, yields a description, and heals it at `until_s`.
"""


def late_message(_episode, message, until_s):
    """A request may thus arrive after its call has timed out."""
    message.not_before_s = until_s
    yield f"message #{message.number} is held"


def stalled_caller(episode, message, until_s):
    """Holds all requests of a client or node, or all responses to it, including retries."""
    message.not_before_s = episode.stalled_until_s[message.direction] = until_s
    yield f"{message.direction} are held"


def broken_connection(_episode, message, _until_s):
    """The client sends its request again, and the first copy may still arrive."""
    message.connection._time_out()
    yield f"the connection of message #{message.number} breaks"


def crashed_node(episode, message, _until_s):
    node = _node_of(episode, message)
    node.crash()
    yield f"{node.name} loses power"
    node.start()


def deaf_node(episode, message, _until_s):
    """The node gets calls but no messages of Raft, so its replicas fall behind."""
    yield from _deafen(episode, _node_of(episode, message))


def deposed_node(episode, message, _until_s):
    """The node hands over its partitions, but does not hear that its successor was elected."""
    node = _node_of(episode, message)
    successor = episode.random.choice(episode.stage.others(node))
    for group in node.host.replicas if node.is_up else ():
        node.loop.call_soon(node.host.transfer_leadership, group, successor.replica_id)
    for text in _deafen(episode, node):
        yield f"{text}, and hands over to {successor.name}"


def _deafen(episode, node):
    held = episode.scheduler.held_links
    links = [(other.name, node.name) for other in episode.stage.others(node)]
    for link in links:
        held.setdefault(link, [])
    yield f"{node.name} gets no messages of Raft"
    for link in links:
        for send in held.pop(link, ()):
            send()


def _node_of(episode, message):
    nodes, ends = episode.cluster.machines, (message.source, message.target)
    return episode.random.choice([nodes[name] for name in ends if name in nodes])
