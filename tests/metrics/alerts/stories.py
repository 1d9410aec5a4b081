"""What the metrics do in the case of each alert, and in events that must raise none."""

from collections.abc import Callable
from typing import NamedTuple

from kvstore.datatools.archive import recorder
from kvstore.server.metrics.catalogue import FAMILIES
from kvstore.server.metrics.services import BackupMetrics, MirrorMetrics
from kvstore.system.exposition import metric_lines
from tests.metrics.alerts.scene import HEALTHY_S, NODES, Scene

DAY_S = 86_400


class Story(NamedTuple):
    tell: Callable[[Scene], None]
    minutes: int
    alerts: tuple[str, ...]
    has_pods: bool
    labels: dict[str, str]


STORIES: dict[str, Story] = {}


def story(minutes: int, *alerts: str, pods: tuple[bool, ...] = (True,), **labels: str):
    """Registers a story that raises `alerts` and no others, five minutes before its end.

    `pods` says whether Kubernetes names the targets, or a file does, or both are tried.
    """

    def register(tell: Callable[[Scene], None]) -> None:
        names = tuple(f"Kvstore{each}" for each in alerts)
        for has_pods in pods:
            name = tell.__name__ + ("" if has_pods else "-static")
            STORIES[name] = Story(tell, minutes, names, has_pods, labels)

    return register


def backup_lines(uptime_s: float = DAY_S, **changes):
    healthy = {"age_seconds": 1, "base_age_seconds": 3600, "interval_seconds": 1, "failing": {}}
    counters = {"failures_total": 0, "written_bytes_total": 1000}
    return BackupMetrics(**healthy | counters | changes).lines(uptime_s)


def mirror_lines(uptime_s: float = DAY_S, **changes):
    healthy = {"lag_seconds": 1, "changes_total": 1000, "failures_total": 0, "consistent": True}
    return MirrorMetrics(**healthy | {"follows_users": True} | changes).lines(uptime_s)


def faulty_link(sender: str, receiver: str, fault: str):
    (family,) = (f for each in FAMILIES.values() for f in each if f.name == "kvstore_link_faulty")
    samples = {(sender, receiver, fault): 1}
    return metric_lines(family.name, family.kind, family.help, family.labels, samples)


def failures_within(seconds: float, pause_s_max: float, attempt_s: float = 1) -> int:
    """Counts the attempts of a backup's task that keeps failing."""
    count, pause_s = 0, recorder._RETRY_S_MIN
    while seconds >= 0:
        count, seconds = count + 1, seconds - attempt_s - pause_s
        pause_s = min(2 * pause_s, pause_s_max)
    return count


def restart_in_turn(scene: Scene, restarts: int, every_s: int, down_s: int) -> None:
    """Restarts one node after the other. Each restart causes elections and a burst of refusals."""
    begun = min(restarts, scene.s // every_s + 1)
    is_down = scene.s < (begun - 1) * every_s + down_s
    for node in NODES if is_down else ():
        scene.set(node, "kvstore_silent_nodes", 1)
        scene.set(node, "kvstore_partitions_short_of_replicas", 1)
        scene.set(node, 'kvstore_groups_at_risk{loss="node",avoidable="true"}', 1)
        scene.add(node, faulty_link(NODES[(begun - 1) % 3], node, "cut"))
    for place, node in enumerate(NODES):
        own = range(place, begun, 3)
        since = begun - own[-1] if own else begun
        scene.set(node, "kvstore_raft_elections_total", 4 * since)
        scene.set(node, 'kvstore_refusals_total{reason="unavailable"}', 500 * min(since, 3))
        if own and (started_s := own[-1] * every_s + down_s) > scene.s:
            scene.delete(node)
        elif own:
            scene.note_restart(node, started_s)


# --- no alert


@story(400)
def a_healthy_cluster(scene):
    for node in NODES:
        scene.set(node, "process_cpu_seconds_total", scene.s / 2)
        scene.set(node, "kvstore_round_duration_seconds_sum", scene.s / 3)


@story(25, pods=(True, False))
def a_rolling_restart(scene):
    restart_in_turn(scene, restarts=3, every_s=60, down_s=40)
    scene.add("backup", backup_lines(failures_total=min(3, 1 + scene.s // 60)))
    scene.add("mirror", mirror_lines(failures_total=min(3, 1 + scene.s // 60)))
    for service in ("backup", "mirror") if scene.s >= 180 else ():
        scene.note_restart(service, 240)
        if scene.s < 240:
            scene.delete(service)


@story(45, pods=(True, False))
def a_long_rolling_restart(scene):
    restart_in_turn(scene, restarts=20, every_s=120, down_s=40)
    for node in NODES:  # as in a large cluster, some node is always catching up
        scene.set(node, 'kvstore_groups_at_risk{loss="node",avoidable="true"}', int(scene.s < 2400))
        scene.set(node, 'kvstore_refusals_total{reason="unavailable"}', 0)


@story(40)
def partitions_move_to_a_new_node_one_after_the_other(scene):
    """A move changes the map, and usually hands a leadership over."""
    for node in NODES:
        for series in ("kvstore_map_epoch", "kvstore_raft_elections_total"):
            scene.set(node, series, scene.pages[node][series] + 1 + scene.s // 180)


@story(26)
def compactions_use_another_core(scene):
    scene.set("n1", "process_cpu_seconds_total", 1.5 * scene.s)
    scene.set("n1", "kvstore_event_loop_cpu_seconds_total", scene.s / 2)


@story(15)
def a_node_is_removed(scene):
    scene.delete("n3")
    for node in NODES:
        scene.set(node, "kvstore_nodes", 2)


@story(60)
def a_backup_with_a_long_interval(scene):
    scene.add("backup", backup_lines(age_seconds=scene.s % 1800, interval_seconds=1800))


# --- nodes that are down


@story(7, "NodeDown", pods=(False,), instance="n3")
def a_node_is_killed(scene):
    scene.play("n3 is down")
    scene.stop("n3")


@story(40, "NodeDown", "ReplicasMissing", "SinglePointOfFailure", namespace="shop")
def a_pod_is_gone_beside_another_cluster(scene):
    scene.play("n3 is down")
    scene.pages["other-n3"] = scene.pages["n3"]
    scene.delete("n3")
    scene.add("n1", faulty_link("n3", "n1", "cut"))


@story(7, "NodeDown", pods=(True, False))
def all_nodes_are_gone(scene):
    scene.delete(*NODES)


@story(12, "NodeDown", instance="n3")
def a_node_keeps_crashing(scene):
    if scene.s % 60 < 30:
        scene.stop("n3")


@story(30, "NodeDown", instance="n3")
def a_node_crashes_every_four_minutes_and_is_back_between_two_scrapes(scene):
    """To the rule on elections, this looks like a rolling restart."""
    scene.set("n3", "process_start_time_seconds", HEALTHY_S + scene.s - scene.s % 240)
    scene.set("n3", "process_cpu_seconds_total", scene.s % 240 / 2)
    for node in NODES[:2]:
        scene.set(node, "kvstore_raft_elections_total", 1 + scene.s // 240)


@story(11, "NodeDown", "PartitionsLeaderless", "NodeNotReady")
def a_majority_is_down(scene):
    scene.play("n2 and n3 are down")
    scene.stop("n2", "n3")


# --- nodes that run


@story(8, "LinkFaulty", sender="n2", receiver="n1", fault="lossy")
def a_link_loses_packets(scene):
    scene.add("n1", faulty_link("n2", "n1", "lossy"))


@story(36, "DiskFull", "DiskFillsUp", instance="n1")
def a_disk_is_full(scene):
    scene.set("n1", "kvstore_disk_full", 1)
    scene.set("n1", "kvstore_disk_free_bytes", scene.pages["n1"]["kvstore_disk_reserve_bytes"] - 1)


@story(420, "DiskFillsUp", instance="n1")
def a_disk_will_be_full_within_a_day(scene):
    free = scene.pages["n1"]["kvstore_disk_free_bytes"]
    scene.set("n1", "kvstore_disk_free_bytes", free * (1 - scene.s / DAY_S))


@story(11, "DiskSlow", instance="n1")
def a_disk_hangs(scene):
    scene.set("n1", "kvstore_log_slowest_write_seconds", scene.s)


@story(6, "ReplicasDiffer", "DataReplaced")
def a_scrub_finds_damage(scene):
    scene.set("n1", "kvstore_scrub_mismatches_total", 1)
    scene.set("n2", "kvstore_rebuilds", 1)


@story(12, "Refusals", "NodeOverloaded", instance="n1")
def a_node_is_overloaded(scene):
    scene.set("n1", "kvstore_overloaded", int(scene.s % 60 < 45))
    for reason in ("overloaded", "queue_full", "unavailable"):
        scene.set("n1", f'kvstore_refusals_total{{reason="{reason}"}}', 10 * scene.s)


@story(26, "Elections", instance="n1")
def leaders_keep_changing(scene):
    scene.set("n1", "kvstore_raft_elections_total", 1 + scene.s // 180)


@story(21, "FollowerBehind")
def a_follower_cannot_keep_up(scene):
    for node in NODES:  # whichever of them lead
        for series in [each for each in scene.pages[node] if "follower=" in each]:
            scene.set(node, series, 1000 * scene.s)


@story(15, "NodeShortOfCpu", instance="n1")
def a_node_is_short_of_cpu_whenever_it_leads(scene):
    scene.set("n1", "kvstore_short_of_cpu", int(scene.s % 60 < 45))


@story(26, "NodeBusy", instance="n1")
def a_node_uses_a_whole_core(scene):
    scene.set("n1", "process_cpu_seconds_total", scene.s)
    scene.set("n1", "kvstore_event_loop_cpu_seconds_total", 0.9 * scene.s)
    scene.set("n1", "kvstore_round_duration_seconds_sum", 0.65 * scene.s)


@story(6, "CertificateExpires", instance="n1", certificate="node")
def a_certificate_expires_in_four_weeks(scene):
    series = 'kvstore_certificate_expiry_timestamp_seconds{certificate="node"}'
    scene.set("n1", series, HEALTHY_S + 28 * DAY_S)


@story(11, "ConnectionsRunOut", instance="n1")
def a_program_leaks_connections(scene):
    scene.set("n1", "process_open_fds", 0.75 * scene.pages["n1"]["process_max_fds"])


# --- the mirror and the backup


@story(11, "MirrorDown", "BackupDown", pods=(True, False))
def the_services_are_gone(scene):
    scene.delete("mirror", "backup")


@story(25, "MirrorDown", "BackupDown")
def the_services_keep_crashing(scene):
    if scene.s % 240 < 210:
        scene.stop("mirror", "backup")


@story(27, "MirrorLags", "MirrorFails")
def the_standby_is_unreachable(scene):
    scene.add("mirror", mirror_lines(lag_seconds=scene.s, failures_total=scene.s // 31))


@story(36, "StandbyIncomplete")
def a_full_copy_does_not_end(scene):
    scene.add("mirror", mirror_lines(scene.s, lag_seconds=None, consistent=False))


@story(17, "StandbyLacksUsers")
def the_mirror_is_no_admin(scene):
    scene.add("mirror", mirror_lines(follows_users=False))


@story(17, "BackupOld")
def the_first_base_does_not_end(scene):
    scene.add("backup", backup_lines(scene.s, age_seconds=None, base_age_seconds=None))


@story(26, "BackupOld", "BackupBlocked", "BackupFails")
def the_disk_of_the_backup_is_full(scene):
    count = failures_within(scene.s, recorder._RETRY_S_MAX)
    failing = {("increment", "storage_full"): 1}
    scene.add("backup", backup_lines(age_seconds=scene.s, failing=failing, failures_total=count))


@story(60, "BackupBlocked", "BackupFails")
def the_backup_may_not_delete_old_files(scene):
    count = failures_within(scene.s, recorder._BASE_RETRY_S_MAX, attempt_s=30)
    failing = {("retention", "storage_denied"): 1}
    scene.add("backup", backup_lines(failing=failing, failures_total=count))


@story(16, "BackupBlocked", task="recording users", cause="login")
def the_alert_names_the_cause(scene):
    scene.add("backup", backup_lines(failing={("recording users", "login"): 1}))
