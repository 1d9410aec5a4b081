"""What a careless operator does to a node between two starts."""

import errno

from kvstore.cluster.errors import FOUNDED_BY_MISTAKE
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from tests.simulation.careless.site import a_site, edit, list_of

OTHER_VALUES = {
    "partitions": (1, 7),
    "replicas": (1, 5),
    "value_bytes_max": (1, 8 << 20),
    "zone": ("a", "b"),
    "weight": (3,),
    "rejoin": (True,),
    "relay": ("off",),
    "tick_ms": (25, 100),
    "heartbeat_ms": (50, 200),
    "election_timeout_ms_max": (800, 3000),
    "lease_reads": (1000,),
    "replace_after": (20,),
    "memory_bytes": (256 << 20,),
    "commit_log_segment_bytes": (1 << 13, 1 << 16),
    "commit_log_kept_segments": (4,),
    "commit_log_lagging_segments": (1,),
    "snapshot_chunk_bytes": (16 << 10,),
    "scrub_interval_s": (1,),
    "history_s": (0,),
    "pending_requests_max": (16,),
    "inflight_messages_max": (1,),
}


def edit_settings(site, machine, random):
    names = random.sample(sorted(OTHER_VALUES), 4)
    edit(machine, **{name: random.choice(OTHER_VALUES[name]) for name in names})


def shorten_list(site, machine, random):
    kept = [each for each in site.machines if each is machine or random.random() < 0.3]
    edit(machine, initial_nodes=list_of(*kept), join=())


def extend_list(site, machine, random):
    """Some of the new names sort before the old ones, and so would shift the replica ids."""
    names = random.sample(("a", "n0", "n8", "n9"), random.randint(1, 4))
    listed = list_of(*site.machines) | {name: f"{name}:7001" for name in names}
    edit(machine, initial_nodes=listed, join=())


def use_join(site, machine, random):
    address = random.choice(site.machines).original_address
    edit(machine, initial_nodes={}, join=(address,), auto_join=False)


def toggle_auto_join(site, machine, random):
    listed = machine.settings.initial_nodes or list_of(*site.machines)
    edit(machine, initial_nodes=listed, join=(), auto_join=not machine.settings.auto_join)


def forget_volume(site, machine, random):
    machine.files = MemoryFileSystem()


def mount_foreign_volume(site, machine, random, nodes=None):
    """The volume is from another cluster, mostly from a node of the same name."""
    with a_site(random.getrandbits(32), nodes or random.choice((1, len(site.machines)))) as other:
        other.start()
        other.wait(4.0)
        owner = other.cluster.machines.get(machine.name, other.machines[0])
        other.stop(owner)
        machine.files, machine.engine = owner.files, owner.engine


def make_unreadable(site, machine, random):
    """The whole directory, or only its commit log, belongs to another user."""
    files = machine.files = machine.files.copy()
    denied, open_file = random.choice(("/data", "/data/log")), files.open

    def open_unless_denied(path, **options):
        if path.startswith(denied):
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return open_file(path, **options)

    files.open = open_unless_denied


def delete_data(site, machine, random):
    """The only mistake that cannot be undone. The node is running at the time."""
    machine.start()
    site.wait(3.0)
    machine.files.remove_folder(random.choice(("/data", "/data/log")))
    site.wait(3.0)
    site.stop(machine)


OF_FLAGS = (edit_settings, shorten_list, extend_list, use_join, toggle_auto_join)
OF_DIRECTORIES = (forget_volume, mount_foreign_volume, make_unreadable, delete_data)


def grow_by_list(site, size):
    """Stops all nodes, lists `size` nodes, and starts the new ones first. Follows any advice."""
    old = site.machines
    new = [site.add_machine() for _ in range(size - len(old))]
    for machine in site.machines:
        site.stop(machine)
        edit(machine, initial_nodes=list_of(*site.machines), join=())
    for machines in (new, old):
        site.start(*machines)
        site.wait(8.0)
    key = min(site.keys)
    for program in (site.program() for _ in range(5)):
        assert program.run(program.kv.get(key)) == key.encode(), "a client uses a second cluster"
    for machine in new:
        warnings = machine.running.metric_sources.this_node.warnings() if machine.running else ()
        if any(each.startswith(FOUNDED_BY_MISTAKE) for each in warnings):
            machine.wipe("founded by mistake")
            edit(machine, initial_nodes={}, join=(old[0].original_address,))
    site.start(*(machine for machine in new if not machine.process.advice))
