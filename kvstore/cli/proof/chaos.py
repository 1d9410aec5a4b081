"""`kvstore chaos`: injects faults into a real cluster under load, and checks the history."""

import secrets
from argparse import Namespace
from pathlib import Path
from typing import Final

from kvstore.cli.options import Options
from kvstore.cli.parser import Parser, duration, integer, number
from kvstore.proof.chaos import NetworkKind
from kvstore.server.node.platform_check import check_node_platform

_SEED_MAX: Final = (1 << 63) - 1
_RANDOM_SEED_LIMIT: Final = 1_000_000
_ROUND_TRIP_S_MAX: Final = 1.0
_WEEK_S: Final = 7 * 86_400.0


def add_chaos(parser: Parser) -> None:
    """Break a real cluster while clients use it, and judge whether it kept its promises.

    The command starts a cluster of its own, puts a load on it, and injects one fault after another.
    The first fault kills a leader, and faults that cannot finish in time are skipped. Then the
    command heals the cluster, reads everything back, judges what clients saw, and writes a report.
    Ctrl-C does the same early; a second Ctrl-C ends the command at once. From 30 s into a fault
    that spares a majority, the cluster must also serve every key within 5 s.

    With --endpoints it uses a running cluster instead. It injects no faults there unless you add
    --i-own-this-cluster. It touches only its own keys under chaos/, and so takes no backups and no
    snapshots. KVSTORE_ENDPOINTS is ignored here.

    docs/operate/chaos.md lists the faults and the workloads.

    exit codes:
      0  no promise was broken        3  the cluster did not come back, or could not be used
      1  a promise was broken         7  nothing wrong was found, and not all was decided
      2  wrong usage                130  ended early by Ctrl-C; nothing wrong was found

    examples:
      kvstore chaos
      kvstore chaos --seed 7 --duration 5m --faults leader-kill,partition --workload register
      sudo "$(which kvstore)" chaos --network namespaces --faults loss,thin --duration 5m
      kvstore chaos --endpoints 10.0.0.1:7001 --faults none

    Starting, reading back and judging take time beyond --duration. The command refuses a fault in
    --faults that is impossible here, and says why. The folder of --report must be new or empty.
    With --zones, the clients are in the first zone.

    The cluster that the command starts listens on this machine only. Its nodes keep their data in
    the report's folder during the run, and their logs stay there. If the faults include disk-full
    or a power cut, each node gets a file system of 256 to 352 MiB in memory.

    Each kind of fault gets a turn before any repeats, and join, drain and replace need about 25, 40
    and 60 s. Before the next fault, the run waits until all nodes respond and have caught up, and
    all partitions accept writes. --fault-duration applies to the faults between hosts, and to
    kills, power-cut, pauses, partitions, slow links and slow-cpu.

    The clock fault is impossible in containers and in an existing cluster. The judge accepts its
    effects: keys expire early under a fast clock, a slow clock understates the age of stale reads,
    and a monotonic clock stays ahead afterwards. Power cuts need Linux 5.8 and loop devices, and
    use ext4 and XFS in turn, as far as their mkfs is installed. A cut first checks that the file
    system is the run's own image.

    The proxy holds about 1 MB of blocked data for each connection and direction, and delivers it
    later. With --network namespaces, TCP uses cubic, and the fault slow is not available. That mode
    adds one link, kvchaos-PID, and one route for an unused private /24 to this machine, and changes
    no existing rule.

    Of every eight clients, the second is a blocking Client, and the fourth opens a new Client for
    each write. These two run only register, counter, append and revision. The workloads register,
    counter and append also check session reads and stale reads. The workload coordination can check
    an election only while the cluster responds within 0.3 s. The verdict is undecided if the run's
    own cluster was slower without a fault, or if it discarded changes before the workload mixed had
    read them.

    If several verdicts apply, violation comes before trouble, and trouble before undecided. After
    trouble, or without the final reads, no guarantee counts as passed. No read can reveal the loss
    of a value that was overwritten first, so the workloads counter, append and set give the
    strongest evidence of durability.

    The faults leader-kill and leader-pause hit the node that leads the most partitions. The summary
    gives the wait of writes twice: at the fault, and at its repair, when a returning node can delay
    writes again. With --secure, replacing a token or a certificate must not make any call fail.

    In an existing cluster, elections do not count as trouble. Do not move the monotonic clocks of
    its nodes, because the run would report early expiries. With --i-own-this-cluster and the
    --data-dir of a local cluster, the run kills, pauses, throttles and restarts its nodes. If you
    kill such a run, paused nodes are resumed, but killed nodes stay down and the keys remain.

    If you kill both the command and its watchdog, stop the nodes with kvstore local down --data-dir
    REPORT/cluster, and run umount REPORT/cluster/n*. The next run with namespaces removes those
    that are left.

    JSON: {"seed", "verdict", "violations", "operations", "done", "refused", "unknown", "reads",
    "faults", "errors", "conflicts", "leader_changes", "needless_elections", "permissions_checked",
    "service_requests", "service_failures", "service_slowest_ms", "interrupted", "trouble",
    "read_back", "writes_checked", "election_timeout_ms", "recovered_since_begin",
    "recovery_since_begin_ms_p50", "recovery_since_begin_ms_p99", "recovered_since_end",
    "recovery_since_end_ms_p50", "recovery_since_end_ms_p99", "report", "command"}. Without the
    final reads, "read_back" is false and "writes_checked" is null. The recovery times last until
    all partitions accept writes again, and count from the start of a fault or from its end.
    """
    add = parser.add_argument
    text = "Determines the faults. [default: a random number]"
    add("--seed", metavar="N", type=integer(0, _SEED_MAX), help=text)
    text = "How long to inject faults, such as 5m."
    add("--duration", metavar="TIME", type=duration(_WEEK_S), default=60.0, help=text)
    add("--faults", metavar="NAME,…", help="Which faults, or none. [default: all possible ones]")
    text = "How long each fault lasts, if it can last. [default: depends on the fault]"
    add("--fault-duration", metavar="TIME", type=duration(_WEEK_S), help=text)
    add("--workload", metavar="NAME,…", help="What clients do. [default: all workloads]")
    add("--clients", metavar="N", type=integer(1, 1024), default=8, help="Number of clients.")
    text = "Maximum steps per second of all clients. Most steps are one operation. 0: no limit."
    add("--rate", metavar="N", type=number(0, 1_000_000), default=400.0, help=text)
    text = "Folder for the report. [default: ./chaos-SEED, or in $TMPDIR if . is read-only]"
    add("--report", metavar="DIR", type=Path, help=text)

    add = parser.add_argument_group("a new cluster").add_argument
    add("--nodes", metavar="N", type=integer(1, 16), default=3, help="How many nodes it has.")
    text = "How many partitions. [default: 2 for each node, and at least 6]"
    add("--partitions", metavar="N", type=integer(1, 1024), help=text)
    kinds = tuple(kind.value for kind in NetworkKind)
    text = "How to break its network. Namespaces need root."
    add("--network", metavar="|".join(kinds), choices=kinds, default=kinds[0], help=text)
    add("--zones", metavar="N", type=integer(1, 16), default=1, help="How many zones it has.")
    text = "The round trip between zones, such as 40ms. Needs --network namespaces."
    add("--round-trip", metavar="TIME", type=duration(_ROUND_TRIP_S_MAX), help=text)
    add("--redis", action="store_true", help="Send a part of the load through a Redis gateway.")
    text = "Encrypt connections, and change users, tokens and certificates meanwhile."
    add("--secure", action="store_true", help=text)
    add(
        "--compose",
        metavar="FILE",
        type=Path,
        action="append",
        help="Run this compose file's nodes in containers. Repeat it to add overrides.",
    )

    add = parser.add_argument_group("a running cluster").add_argument
    add("--endpoints", metavar="HOST:PORT,…", help="Use this cluster.")
    add("--i-own-this-cluster", action="store_true", help="Allow faults there.")
    text = "Its folder if kvstore local runs it. Allows faults that kill and pause nodes."
    add("--data-dir", metavar="DIR", type=Path, help=text)
    parser.set_defaults(run=_chaos)


def _chaos(options: Options, args: Namespace) -> int:
    check_node_platform()
    from kvstore.cli.proof.chaos_run import run_chaos  # noqa: PLC0415 - not for --help

    if args.seed is None:
        args.seed = secrets.randbelow(_RANDOM_SEED_LIMIT)
    return run_chaos(args, options)
