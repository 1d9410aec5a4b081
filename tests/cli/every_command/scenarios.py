"""A working command line for each command, and for each of its modes.

The tests of this folder derive their cases from these lines and from the parser. Words in braces
are filled in by `Site`.
"""

from typing import Final, NamedTuple

from kvstore.cli.commands import find_command, subcommands


class Scenario(NamedTuple):
    line: str
    before: tuple[str, ...] = ()
    """Commands that prepare the clusters. They may fail if an earlier test has done their work."""
    proof: tuple[str, str] | None = None
    """For a command that writes: another command, and what its JSON shows after `line`."""
    code: int = 0
    after: tuple[str, ...] = ()
    """Commands that put the clusters back."""
    moot: tuple[str, ...] = ()
    """Options that only keep the command from a step that `line` does not reach anyway."""

    @property
    def command(self) -> str:
        return find_command(self.line.split())[0]


_KEY: Final = ("put k 1",)
_HELD_LOCK: Final = ("put held 12345678\udcfflck\0by:ada --ttl 1h",)
_RECORDED: Final = (*_KEY, "history k --backup {archive} --limit 1")
_KEY_IS_GONE: Final = ("exists k", "false")
_USER: Final = ("user remove ada", "user add ada", "role set app --read-all")
_STANDBY: Final = "--endpoints {standby}"
_EMPTY_STANDBY: Final = (f"delete-range --all --yes {_STANDBY}",)
_SAVED: Final = (*_KEY, "backup saved --force")
_LOAD: Final = "--seconds 50ms --warm-up 0 --keys 64 --callers 1 --processes 1"
_LOCAL: Final = "--data-dir {folder}"
_N2_STARTS: Final = (f"local resume n2 {_LOCAL}", f"local start n2 {_LOCAL}", "status --wait")
_N2_IS_DOWN: Final = (f"local status {_LOCAL}", '"n2", "state": "down"')
_N2_RUNS: Final = (f"local status {_LOCAL}", '"n2", "state": "running"')
_ADD_NODE: Final = f"local add {{new}} {_LOCAL}"
_REMOVE_NODE: Final = f"local remove {{new}} {_LOCAL}"
_TWO_NODES: Final = ("status", '"healthy": true')
_SWITCH_BACK: Final = ("promote --prefix s/ --force",)


def _value(value: str, where: str = "") -> tuple[str, str]:
    return f"get k {where}", f'"value": "{value}"'


READS: Final = (
    *(Scenario(line, _KEY) for line in ("get k", "get k k", "exists k", "ttl k", "scan", "count")),
    Scenario("get k --at 0s --backup {archive}", _RECORDED),
    Scenario("history k --backup {archive} --limit 1", _KEY),
    Scenario("watch k --snapshot --limit 1", _KEY),
    Scenario("hot", ("get k",)),
    Scenario("hot --callers", ("get k",)),
    Scenario("du", _KEY),
    Scenario("locks", _HELD_LOCK, after=("delete held",)),
    *map(Scenario, ("status", "nodes", "locate k", "explain k", "health", "health {n1}")),
    *map(Scenario, ("top --once --interval 100ms", "rebalance status", "configure")),
    Scenario("node ok-to-stop n2", code=1),
    Scenario("node drain n2 --dry-run"),
    Scenario("recover --rolled-back --dry-run", moot=("--yes", "--keep-tokens")),
    *(Scenario(line, _USER) for line in ("user list", "role list")),
    Scenario("import rows.csv --dry-run"),
    Scenario("export -", _KEY),
    Scenario("copy --prefix k --to-prefix unused/ --dry-run", _KEY),
    Scenario("backup -"),
    Scenario("restore saved --check", _SAVED),
    Scenario("restore {archive} --list"),
    Scenario("mirror --to {standby} --prefix none/ --verify"),
    Scenario("inspect stopped/n1/data"),
    Scenario("verify history.jsonl"),
    Scenario("simulate --seed 1"),
    Scenario(f"local status {_LOCAL}"),
    Scenario(f"local logs n1 {_LOCAL}"),
    Scenario("local prepare"),
    Scenario("shell"),
)

SERVICES: Final = (
    Scenario("redis --listen 127.0.0.1:{port}"),
    Scenario("http --listen 127.0.0.1:{port}"),
    Scenario("dashboard --listen 127.0.0.1:{port} --no-browser"),
    Scenario("backup another-archive --continuous"),
    Scenario("mirror --to {standby} --prefix m/ --writable"),
)
"""Commands that run until they are stopped."""

WRITES: Final = (
    Scenario("put k 2", _KEY, _value("2")),
    Scenario("put k 2 --if-absent", _KEY, _value("1"), code=6),
    Scenario("edit k", _KEY, _value("edited")),
    Scenario("increment k", _KEY, _value("2")),
    Scenario("append k 2", _KEY, _value("12")),
    Scenario("touch k --no-ttl", ("put k 1 --ttl 1h",), ("ttl k", "null")),
    Scenario("touch k --no-ttl", ("delete k",), _KEY_IS_GONE, code=1),
    Scenario("delete k", _KEY, _KEY_IS_GONE),
    Scenario("delete k", ("delete k",), _KEY_IS_GONE, code=1),
    Scenario("delete k missing", _KEY, _KEY_IS_GONE, code=1),
    Scenario("delete-range --prefix k", _KEY, _KEY_IS_GONE, moot=("--yes",)),
    Scenario("delete-range --start k --end l --yes", _KEY, _KEY_IS_GONE),
    Scenario("txn --then 'put k 2'", _KEY, _value("2")),
    Scenario("txn --if 'absent k' --then 'put k 2'", _KEY, _value("1"), code=1),
    Scenario("lock job true", (), ("exists job", "false")),
    Scenario("import rows.csv", _KEY, _value("imported")),
    Scenario("export out.csv", _KEY, ("import out.csv --dry-run", '"k"')),
    Scenario("copy --prefix k --to-prefix c/ --overwrite", _KEY, ("get c/", '"value": "1"')),
    Scenario(
        "copy --prefix k --to {standby} --overwrite",
        (*_KEY, *_EMPTY_STANDBY),
        _value("1", _STANDBY),
    ),
    Scenario("backup out --force", _KEY, ("restore out --check", "contents_hash")),
    Scenario(f"restore saved {_STANDBY}", (*_SAVED, *_EMPTY_STANDBY), _value("1", _STANDBY)),
    Scenario("restore saved --prefix k --replace --yes", (*_SAVED, "put k 2"), _value("1")),
    Scenario("restore saved --replace --partitions 0-1 --yes", (*_SAVED, "delete k"), _value("1")),
    Scenario(
        "restore saved --users-only",
        (*_USER, *_SAVED, "user remove ada"),
        ("user list", "ada"),
    ),
    Scenario(
        "undo k --since {marked} --yes --backup {archive}",
        (*_RECORDED, "mark the time", "put k 2"),
        _value("1"),
    ),
    Scenario(
        "switchover --to {standby} --prefix s/",
        ("put s/k 1", *_EMPTY_STANDBY),
        (f"exists s/k {_STANDBY}", "true"),
        after=_SWITCH_BACK,
    ),
    Scenario(
        "promote --prefix s/ --force",
        ("put s/k 1", *_EMPTY_STANDBY, "switchover --to {standby} --prefix s/"),
        ("put s/k 2", "revision"),
        after=_SWITCH_BACK,
    ),
    Scenario("configure --value-bytes-max 2MiB", (), ("configure", "2097152")),
    Scenario(
        "rebalance pause", (), ("rebalance status", '"paused": true'), 0, ("rebalance resume",)
    ),
    Scenario("rebalance resume", ("rebalance pause",), ("rebalance status", '"paused": false')),
    Scenario("leaders spread", (), _TWO_NODES),
    Scenario("leaders gather n1", (), _TWO_NODES, after=("leaders spread",)),
    Scenario("scrub", (), _TWO_NODES),
    Scenario("node drain n2", (), ("nodes", "drain"), after=("node undrain n2", "status --wait")),
    Scenario("node undrain n2", (), _TWO_NODES),
    Scenario(
        "node remove {new}",
        (_ADD_NODE, "node drain {new} --wait"),
        ("node undrain {new}", "no node"),
        after=(_REMOVE_NODE,),
    ),
    Scenario("user add bob", ("user remove bob",), ("user list", "bob")),
    Scenario("user remove ada", _USER, ("user token ada", "there is no user")),
    Scenario("user grant ada app", _USER, ("user list", '["app"]')),
    Scenario(
        "user revoke ada app", (*_USER, "user grant ada app"), ("user list", '"ada", "roles": []')
    ),
    Scenario(
        "user token ada --revoke all",
        (*_USER, "user token ada"),
        ("user list", '"ada", "roles": [], "tokens": []'),
    ),
    Scenario("role set new --admin", ("role remove new",), ("role list", '"new"')),
    Scenario("role remove app", _USER, ("user grant ada app", "there is no role")),
    Scenario(
        "certs create certs-{new} --nodes n1", (), ("certs create certs-{new} --nodes n1", "n1")
    ),
    *(
        Scenario(f"bench {name} {_LOAD}", ("delete-range --prefix bench/",), ("scan", "bench/0"))
        for name in subcommands("bench")
    ),
    Scenario(
        "chaos --endpoints {n1} --duration 100ms --workload counter --clients 1 --report run-{new}",
        proof=("verify run-{new}", '"fine"'),
    ),
    Scenario(f"local up {_LOCAL}", (), _N2_RUNS),
    Scenario(f"local kill n2 {_LOCAL}", (), _N2_IS_DOWN, after=_N2_STARTS),
    Scenario(f"local stop n2 {_LOCAL}", (), _N2_IS_DOWN, after=_N2_STARTS),
    Scenario(f"local pause n2 {_LOCAL}", (), (_N2_RUNS[0], "paused"), after=_N2_STARTS),
    Scenario(f"local resume n2 {_LOCAL}", (), _N2_RUNS),
    Scenario(f"local start n2 {_LOCAL}", (f"local kill n2 {_LOCAL}",), _N2_RUNS, after=_N2_STARTS),
    Scenario(f"local restart n2 {_LOCAL}", (), _N2_RUNS, after=_N2_STARTS),
    Scenario(_ADD_NODE, (), ("nodes", "{new}"), after=(_REMOVE_NODE,)),
    Scenario(
        _REMOVE_NODE, (_ADD_NODE,), (f"local logs {{new}} {_LOCAL}", "no node"), 0, (_REMOVE_NODE,)
    ),
    Scenario("local down --data-dir stopped", (), ("local status --data-dir stopped", '"down"')),
)

NEW_TOKENS: Final = tuple(
    Scenario(line, (*_USER, "user token ada"))
    for line in ("user token ada", "user token ada --revoke-others")
)

ALL: Final = (*READS, *SERVICES, *WRITES, *NEW_TOKENS)
