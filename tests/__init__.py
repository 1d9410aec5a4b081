"""The tests of kvstore.

docs/internals/testing.md explains the methods. This is the list of suites.

- Raft core (`tests/cluster/raft`): scripts, models, and a simulation of 1 to 5 cores that checks
  every invariant at every step.
- Commit log (`tests/commitlog`): the log cut at every byte of its last records, each bit flipped,
  power loss at every operation; a model; random input.
- Engine, state machine (`tests/storage`): one suite for RocksDB and its in-memory substitute; a
  model; killed processes.
- Formats (`tests/codec`, `tests/net/wire`): fixed bytes, round trips, random input.
- Partitioning (`tests/cluster/partition`): properties: even spread, little movement, equal results
  on all nodes.
- Replicas of a node (`tests/replica`): the replicas of several nodes in one thread, with real logs
  on simulated disks, under power loss, network cuts and stalls.
- Network (`tests/net/http2`, `tests/service`): our client and server against those of the gRPC
  library; each rule that a peer can break; floods, slow and silent peers.
- Client (`tests/client`): real gRPC servers that misbehave; lost, late and duplicated calls in
  virtual time.
- Whole clusters (`tests/simulation`, `tests/process`): simulation with planted bugs; real nodes
  through kills, lost responses and restarts.
- Models (`tests/models`): transactions, write sessions and snapshots in every order of their steps,
  within small bounds; `make models` runs Spin on them.
- What may be stopped (`tests/simulation/survival`): during joins, drains and changes of replicas,
  an operator asks `ok-to-stop`, kills the nodes, and writes to every group; `make chaos-operator`
  runs 200 seeds.
- Slow nodes (`tests/simulation/slow_nodes`): each reaction against doing nothing; busy nodes that
  must keep their leaders.
- Old machines (`tests/simulation/careless/test_old_machines.py`): replaced and removed machines and
  those from before a restore boot, with their data or empty, while a member stalls; the cluster
  must keep serving, with the same members.
- Outages (`tests/outages`): real clients through four outages, compared with the manual's table;
  `make chaos` adds 500 seeds with a table of three write sessions.
- A year of use (`tests/year`): real processes whose clocks jump, and a census of what they hold;
  `make chaos-year` runs it day by day.
- Power cuts (`tests/power`): real ext4 and XFS images, as root; `make chaos-storage` makes 320 cuts
  during founding, writes, flushes, starts, joins, Raft snapshots and a continuous backup.
- History and undo (`tests/datatools/history`): random backups with gaps and damage, against a
  model; the same work with and without a mistake and its undo; an imprecise operator beside a
  running application; the advice in messages; undos on real nodes, through a leader's kill and
  Ctrl-C.
- Compatibility (`tests/compat`): public names, commands, messages, HTTP routes, metrics and JSON
  output of each release; its data; the results of 30 programs; a rolling upgrade under load.
- Dashboard (`tests/dashboard`): the page in a real browser, beside a cluster that is killed, paused
  and restarted; with every state of a node, at three widths, and from another host.
- Backups (`tests/backup`): files cut at every byte, each bit flipped; backups during writes,
  compared with every revision.
- Judge, checkers, reports (`tests/proof/judge`, `tests/proof/simulation/checkers`,
  `tests/proof/report`): good histories that must pass, and planted violations that must be found.
- Chaos, benchmarks (`tests/proof/chaos`, `tests/proof/bench`, `tests/benchmarks`): proxies, clocks
  and schedules; published distributions; a server that stalls.
- Deployment (`tests/deploy`): real nodes with `--auto-join` that lose their disks; the rendered
  chart; the systemd unit.
- Proxies (`tests/proxies`): clients in Python, Node.js and Go under faults: directly, behind nginx
  and behind HAProxy.
- Containers (`tests/docker/compose_check.sh`): containers that join, leave, and get other addresses
  and certificates.
- Chaos beside a user's Compose project (`make chaos-compose`): any container, image, network,
  volume or file that a run changes or leaves, however the run ends.
- Other platforms (`tests/platforms`): a Windows Python under Wine (`make test-windows`), and ARM64
  nodes under qemu (`make test-arm64`).
- Commands, pages (`tests/cli`, `tests/docs`): every command against real nodes; the examples in
  README and docs.

Tests are skipped if a program is missing. `tests/install_programs.sh` installs Prometheus, Chromium
and others as root on Debian, and SeaweedFS (for S3), Helm and OpenTofu with `micromamba`.

The tests run on Python 3.14. `make test PYTHON=/path/to/python` recreates `.venv` with that
interpreter, and `make test-python315` runs the client's tests on Python 3.15.
`PYTHONPATH=$PWD/tests/support/macos make test` imitates macOS, once the packages are installed.

`.ci/run` runs at least one case of every test that is not marked `chaos`. For a test with many
cases, `tests/nightly.toml` lists those cases, and `make test-nightly` runs the others. Cases marked
`chaos` have their own targets, such as `make chaos`.

`KVSTORE_CHAOS_SEED` repeats a run of the chaos tests, and `tests/campaigns.toml` names the
variables for their length.

Most tests fork their nodes from a process that has already imported all modules
(`tests/support/warm_nodes.py`), which saves most of the startup time. `warm_commands.py` beside it
forks gateways, backups, mirrors and the commands of shell scripts. Tests of startup and upgrades,
and long chaos runs, start nodes as users do.

Async tests without real nodes run on a clock that counts only the CPU time of the test and the time
in which it is idle (`tests/support/solo_time.py`). So their short timeouts do not expire on a busy
machine. Tests with threads or real nodes use the real clock: they wait for conditions, with
generous timeouts.

Test clients write increasing numbers to single keys. Under every fault, each read must return at
least the last number acknowledged before it began, and at most the highest number sent. Session and
stale reads are checked against their own, weaker bounds.

`tests/http` runs curl, Node.js, Chromium, ccache, OpenTofu and schemathesis against a gateway. It
restarts a gateway under load behind nginx, HAProxy and a Node.js proxy that compresses. `make
chaos-proxies` also checks a history while nodes and gateways are killed, and measures the memory
with 900 stalled clients.

- `tests/redis/comparison` sends seeded random commands, transactions, scripts and wrong arguments
  to the gateway and to a real `redis-server` 7.0, and compares the replies.
  `KVSTORE_REDIS_SEEDS=100` runs more seeds.
- `tests/redis/libraries` runs redis-py, Django and Celery.
- `make chaos-redis` kills nodes and gateways while clients run MULTI, scripts, a queue, a consumer
  group and 1,000 Celery tasks.

`tests/chaos/test_damage_rounds.py` damages one file of one node at a time, under load: flipped
bits, zeroed pages, truncation or deletion, in the commit log, the engine or `IDENTITY`. The node
must notice it and replace its data automatically. Then all replicas must be equal, and all
acknowledged writes must be there.

`tests/chaos/test_damage_to_all.py` damages the files of most or all nodes. Those nodes must refuse
to serve, change nothing, and work again once the files are restored.

Each fuzzer feeds random or damaged input to a parser, and fails on any undeclared error. `make
test` runs short versions.

- `python -m tests.commitlog.fuzz --count 1000000`: segments of the commit log.
- `python -m tests.replica.fuzz --count 1000000`: snapshots, and messages between nodes.
- `python -m tests.net.http2.fuzz --count 100000`: HTTP/2 connections.
- `python -m tests.backup.fuzz 150000`: backup files.
- `python -m tests.codec.fuzz --seconds 600`: all decoders of `kvstore/codec/`, and the check of
  commands.
- `python -m tests.redis.fuzz --seconds 600`: requests to the Redis gateway.
- `python -m tests.cli.fuzz --seconds 600`: files and options of `import`, and the round trip
  through `export`.
"""
