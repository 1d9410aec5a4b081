"""Generates docs/reference/api.md from the public docstrings, or verifies it with --check.

First does the same for `Client`, which is generated from AsyncClient.
"""

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import kvstore
from kvstore.client.admin.read_only import ReadOnlyPrefix
from kvstore.client.admin.status import NodeShape, Shape
from kvstore.client.values import ByKey
from kvstore.cluster.links import LinkStatus
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.survival import Quorum, Survival
from kvstore.errors import ConfigurationError
from kvstore.local.cluster import NodeReport
from kvstore.local.processes import ProcessState
from kvstore.operations.operation import OPERATION_TYPES, WRITE_TYPES, one_of
from tools import generate_sync_client

DOCS: Final = Path(__file__).resolve().parent.parent / "docs"
TARGET: Final = DOCS / "reference" / "api.md"
WIDTH: Final = 92

SECTIONS: Final[tuple[tuple[str, str, tuple[str, ...]], ...]] = (
    (
        "Clients",
        "A `Ttl` is seconds (`int` or `float`) or a `timedelta`; an `Operation` is "
        f"{one_of(OPERATION_TYPES)}.",
        ("AsyncClient", "Client", "Tls", "Unset"),
    ),
    ("Results", "", ("Record", "PutResult", "DeleteResult", "Location", "Codec", "Undecodable")),
    (
        "Consistency",
        "Consistency levels of reads, and receipts that show who served a read"
        " ([more](../use/guarantees.md#reads)). A `Level` is what the `consistency` argument takes:"
        ' "linearizable", "session", or an object of the classes Consistency, Stale or Seen below.',
        ("Consistency", "Stale", "Seen", "Answer", "Receipt"),
    ),
    ("Scans", "", ("AsyncScan", "SyncScan")),
    (
        "Snapshots",
        "`snapshot` returns one of these ([more](../use/transactions.md#snapshots)).",
        ("AsyncSnapshot", "SyncSnapshot"),
    ),
    ("Changes", "", ("AsyncWatch", "SyncWatch", "Change", "ChangeKind", "AsyncLive", "SyncLive")),
    (
        "Transactions",
        "The transactions of `run` and `begin`, and the parts and the result of `transaction`"
        " ([more](../use/transactions.md)).",
        (
            *("AsyncTransaction", "Transaction"),
            *("Compare", *(each.__name__ for each in OPERATION_TYPES)),
            "TransactionResult",
        ),
    ),
    (
        "Locks",
        "",
        (
            *("Lock", "SyncLock", "Fence", "Campaign", "SyncCampaign", "Term", "SyncTerm"),
            *("HeldLock", "Registration", "SyncRegistration"),
        ),
    ),
    (
        "Errors",
        "All but UsageWarning derive from KVStoreError.",
        (
            *("KVStoreError", "Outcome", "InvalidArgument", "ValueTooLarge", "UndecodableValue"),
            *("Unavailable", "DeadlineExceeded", "WatchesDisabled", "RefusedByProxy"),
            *("OutcomeUnknown", "SessionExpired", "ScanExpired", "HistoryGone", "ClusterReplaced"),
            *("Unauthenticated", "PermissionDenied", "TransactionConflict", "SnapshotExpired"),
            *("ResourceExhausted", "DiskFull", "RequestTooLarge"),
            *("ConditionFailed", "Fenced", "NotANumber", "ReadOnly"),
            *("CounterOverflow", "BatchFailed", "LockTimeout", "LockLost", "ClientClosed"),
            "UsageWarning",
        ),
    ),
    (
        "The cluster",
        "",
        (
            *(
                "ClusterStatus",
                "NodeStatus",
                "GroupStatus",
                "Caller",
                "HotKey",
                "Sizes",
                "PrefixSize",
                "HotSpot",
                "NodeMetrics",
                "ClientMetrics",
                "ClientTraces",
                "NearCacheStatus",
                "GroupScrub",
                "ReplicaScrub",
            ),
            *("ScrubVerdict", "Finding", "LeaderPlacement", "LocalCluster"),
        ),
    ),
)


CONSTRUCTED: Final = ("AsyncClient", "Client", "LocalCluster")
"""The classes whose constructors are documented: users create them, and they are not plain values.
"""

REPORTS: Final = (
    *("ClusterStatus", "NodeStatus", "GroupStatus", "GroupScrub", "Receipt"),
    *("ClusterMap", "Shape", "LinkStatus", "ReadOnlyPrefix", "Quorum"),
)
"""Classes that only kvstore creates, so the page leaves out the defaults of their fields."""

ASYNC_TWINS: Final[dict[str, type]] = {
    "Client": kvstore.AsyncClient,
    "SyncLive": kvstore.AsyncLive,
    "SyncScan": kvstore.AsyncScan,
    "SyncSnapshot": kvstore.AsyncSnapshot,
    "SyncWatch": kvstore.AsyncWatch,
    "Transaction": kvstore.AsyncTransaction,
    "SyncLock": kvstore.Lock,
    "SyncRegistration": kvstore.Registration,
}
"""For each blocking class, the asyncio class that documents the members that both have."""

SNAPSHOT_READS: Final = (
    *("get", "exists", "get_record", "get_many", "ttl"),
    *("scan", "scan_keys", "scan_records", "count"),
)
"""The methods of AsyncSnapshot that the page describes only under AsyncClient."""

COMMON_PARAMETERS: Final = {
    "key": "bytes | str",
    "keys": "Iterable[bytes | str]",
    "prefix": "bytes | str | None",
    "start": "bytes | str | None",
    "end": "bytes | str | None",
    "limit": "int | None",
    "cursor": "str | None",
    "consistency": "Level",
    "ttl": "Ttl | None",
    "if_revision": "int | Unset | None",
    "if_value": "V | str | Unset | None",
    "fence": "Fence | None",
    "receipts": "list[Receipt] | None",
    "timeout_s": "float | None",
}
"""Parameters that many methods take. The page gives their types once, not in each signature."""

INTERNAL: Final = frozenset(
    (
        *("AsyncScan.cursor_behind", "AsyncWatch.there", "AsyncWatch.wait"),
        *("AsyncTransaction.changed", "AsyncTransaction.commit.in_order"),
        *("Campaign.asend", "Campaign.athrow", "SyncCampaign.send", "SyncCampaign.throw"),
        *("ClusterMap.next_replica", "ClusterMap.meta_voters", "ClusterMap.recovery_index"),
        *("ClusterMap.recoveries", "ClusterMap.lineage"),
        *("ClientMetrics.measuring", "Codec.decoded", "Codec.encoded", "Codec.value_of"),
    )
)
"""Members and parameters for other parts of kvstore, or for Python. Their names must stay."""

OTHER_TYPES: Final = (
    ByKey,
    ClusterMap,
    Shape,
    LinkStatus,
    Survival,
    Quorum,
    NodeShape,
    NodeReport,
    ProcessState,
    ReadOnlyPrefix,
    ConfigurationError,
)
"""The types that calls return or raise, but that `kvstore` does not export."""
ALIASES: Final = {
    "NodeId": "a node's name, a `str`",
    "Event": "the class of that name in `asyncio` or `threading`",
    "PartitionId, GroupId, ReplicaId": "the number of a partition, a Raft group or a node",
    "NodeInfo": "a node of the map, with `node_id`, `address`, `replica`, `zone` and `weight`",
    "PartitionInfo": "a partition of the map, with `partition` and `replicas`",
    "ClusterSettings": "`partitions`, `replication_factor`, `key_bytes_max` and `value_bytes_max`",
    "Write": one_of(WRITE_TYPES),
    "OperationResult": "`int`, `bool`, Record or None",
    "RelationName": '`"=="`, `"!="`, `"<"` or `">"`',
    "Subject": "the part of a record that a Compare looks at",
    "Until": '`"exists"`, `"gone"` or `"changed"`',
    "HotBy": '`"reads"`, `"writes"` or `"bytes"`',
    "ShapeChange": "one of the words that `reshape` lists",
    "AnyClient[T]": "an `AsyncClient[T]` or a `Client[T]`",
    "CountProgress, DeleteProgress": "a function that takes the number of keys so far",
    "ScrubProgress": "a function that takes the number of finished groups, and their total",
    "BackupEvent": "the start of a partition, a chunk of its rows, a restart or its end",
    "OpenChannel": "a function that opens a connection to an address",
    "Labels": "a frozenset of a metric's label names with their values",
    "Histogram": "counts of durations by bucket",
}
"""Descriptions of the remaining type names that appear in signatures."""


@dataclass(frozen=True, slots=True)
class Member:
    """A public attribute or method of a class."""

    name: str
    signature: str
    text: str
    is_method: bool


class Undocumented(Exception):
    """A public name without a docstring."""


def render() -> str:
    """Returns the text of the page."""
    named = [name for _, _, names in SECTIONS for name in names]
    if differing := {*named, "UNSET"} ^ set(kvstore.__all__):
        raise Undocumented(f"sections and kvstore.__all__ differ: {sorted(differing)}")
    parts = [
        "# The Python library",
        "<!-- written by tools/generate_api_docs.py -->",
        "Use [`AsyncClient`](#asyncclient) in asyncio programs, and [`Client`](#client) in all "
        "others. [The Python client](../use/python.md) shows them at work.",
        "```python\nfrom kvstore import AsyncClient, Client\n```",
        "`V` is the type of values: `bytes`, unless the client has a codec. Where a signature "
        "gives no type, a parameter has the one below, or else that of its default:",
        "\n".join(f"- `{name}: {usual}`" for name, usual in COMMON_PARAMETERS.items()),
    ]
    for title, introduction, names in SECTIONS:
        parts += [f"## {title}", introduction]
        for name in names:
            parts += _class(getattr(kvstore, name))
    parts += _other_types()
    return _with_links("\n\n".join(filter(None, parts))) + "\n"


def _with_links(text: str) -> str:
    """Turns the paths by which docstrings name pages, such as docs/use/python.md, into links."""

    def link(path: re.Match[str]) -> str:
        title = (DOCS / path[1]).read_text(encoding="utf-8").partition("\n")[0]
        return f"[{title.removeprefix('# ')}](../{path[1]})"

    return re.sub(r"\bdocs/([\w/-]+\.md)", link, text)


def _other_types() -> Iterator[str]:
    yield "## Other types"
    yield "Signatures name these types, which `kvstore` does not export."
    yield "\n".join(f"- {names}: {meaning}" for names, meaning in ALIASES.items())
    for cls in OTHER_TYPES:
        yield f"#### {cls.__name__}"
        summary = _documented(cls.__name__, cls.__doc__).split("\n\n")[0]
        yield f"In `{cls.__module__}`. {_one_line(summary)}"
        yield from _fields(_public_members(cls))


def _fields(members: list[Member]) -> Iterator[str]:
    if fields := [each for each in members if not each.is_method]:
        yield "\n".join(
            f"- `{each.signature}`" + (f": {_one_line(each.text)}" if each.text else "")
            for each in fields
        )


def _class(cls: type) -> Iterator[str]:
    bases = [base.__name__ for base in cls.__bases__ if base.__name__ in kvstore.__all__]
    yield f"### {cls.__name__}" + (f" ({', '.join(bases)})" if bases else "")
    text = _documented(cls.__name__, cls.__doc__)
    if cls.__name__ in ASYNC_TWINS and cls.__name__ not in CONSTRUCTED:
        text = re.sub(r"\n\n```python\n[^`]*```", "", text)  # the twin has the same example
    yield text
    if cls.__name__ in CONSTRUCTED:
        home = next(base for base in cls.__mro__ if "__init__" in vars(base))
        tree = _tree(home)
        (init,) = (n for n in tree.body if isinstance(n, ast.FunctionDef) and n.name == "__init__")
        yield f"```python\n{_signature(home, cls.__name__, init)}\n```"
    members = _public_members(cls)
    if twin := ASYNC_TWINS.get(cls.__name__):
        of_twin = {each.name for each in _public_members(twin)}
        missing = sorted(of_twin - {each.name for each in members})
        but = ", except " + ", ".join(f"`{name}`" for name in missing) if missing else ""
        yield f"Members: as in {twin.__name__}, without `await`{but}."
        members = [each for each in members if each.name not in of_twin]
    if cls is kvstore.AsyncSnapshot:
        yield _snapshot_reads()
        members = [each for each in members if each.name not in SNAPSHOT_READS]
    yield from _fields(members)
    for each in members:
        if each.is_method:
            yield f"#### {cls.__name__}.{each.name}\n\n```python\n{each.signature}\n```"
            yield each.text


def _snapshot_reads() -> str:
    """Returns a paragraph that links to the client's reads, and says what a snapshot's lack."""

    def parameters(cls: type) -> set[str]:
        signatures = [inspect.signature(getattr(cls, name)) for name in SNAPSHOT_READS]
        return {name for each in signatures for name in each.parameters}

    lacking = sorted(parameters(kvstore.AsyncClient) - parameters(kvstore.AsyncSnapshot))
    return (
        "These methods work as in AsyncClient, but read the snapshot: "
        + ", ".join(f"[`{name}`](#asyncclient{name})" for name in SNAPSHOT_READS)
        + ". They lack the parameters "
        + ", ".join(f"`{name}`" for name in lacking)
        + "."
    )


def _public_members(cls: type) -> list[Member]:
    return [each for each in _members(cls) if f"{cls.__name__}.{each.name}" not in INTERNAL]


def _documented(name: str, text: str | None) -> str:
    if not text:
        raise Undocumented(f"{name} has no docstring")
    return inspect.cleandoc(text)


def _one_line(text: str) -> str:
    return " ".join(text.split())


def _members(cls: type) -> Iterator[Member]:
    """Yields the members of the class and of its kvstore base classes, base classes first."""
    seen: set[str] = set()
    own = [base for base in reversed(cls.__mro__) if base.__module__.split(".")[0] == "kvstore"]
    for base in own:
        if base is not cls and base.__name__ in kvstore.__all__:
            continue  # has its own section
        for member in _of_tree(base, _tree(base)):
            if member.name not in seen:
                seen.add(member.name)
                yield member


def _tree(cls: type) -> ast.ClassDef:
    tree = ast.parse(textwrap.dedent(inspect.getsource(cls))).body[0]
    assert isinstance(tree, ast.ClassDef)
    return tree


def _of_tree(cls: type, tree: ast.ClassDef) -> Iterator[Member]:
    for node, after in zip(tree.body, [*tree.body[1:], None], strict=True):
        match node:
            case ast.FunctionDef(name="__init__"):
                yield from _of_constructor(node)
            case ast.FunctionDef() | ast.AsyncFunctionDef() if not node.name.startswith("_"):
                decorators = [ast.unparse(each) for each in node.decorator_list]
                if "overload" not in decorators and "abstractmethod" not in decorators:
                    yield _function(cls, node, decorators)
            case ast.AnnAssign(target=ast.Name(id=name)) if not name.startswith("_"):
                if cls.__name__ in REPORTS:
                    node.value = None
                yield Member(name, ast.unparse(_plain_default(node)), _text_of(after), False)
            case ast.Assign(targets=[ast.Name(id=name)]) if not name.startswith("_"):
                yield Member(name, ast.unparse(node), _text_of(after), False)


def _plain_default(node: ast.AnnAssign) -> ast.AnnAssign:
    """Rewrites a default of the form `field(default=…)` as the plain value."""
    match node.value:
        case ast.Call(func=ast.Name(id="field"), keywords=[ast.keyword("default", value), *_]):
            node.value = value
    return node


def _of_constructor(node: ast.FunctionDef) -> Iterator[Member]:
    """Yields the public attributes that the constructor sets and documents."""
    for statement, after in zip(node.body, [*node.body[1:], None], strict=True):
        match statement:
            case ast.Assign(targets=[ast.Attribute(attr=name)]) if not name.startswith("_"):
                if text := _text_of(after):
                    yield Member(name, name, text, False)


def _function(
    cls: type, node: ast.FunctionDef | ast.AsyncFunctionDef, decorators: list[str]
) -> Member:
    text = _documented(f"{cls.__name__}.{node.name}", ast.get_docstring(node))
    returns = ast.unparse(node.returns) if node.returns else ""
    if "property" in decorators:
        return Member(node.name, f"{node.name}: {returns}", text, False)
    _drop_internal_keywords(f"{cls.__name__}.{node.name}", node.args)
    public = "AsyncClient" if cls.__name__ == "AsyncKeys" else cls.__name__
    name = f"{public}.{node.name}" if "classmethod" in decorators else node.name
    if isinstance(node, ast.AsyncFunctionDef):
        name = f"async for … in {name}" if "Generator" in returns else f"await {name}"
    return Member(node.name, _signature(cls, name, node), text, True)


def _drop_internal_keywords(method: str, arguments: ast.arguments) -> None:
    for place, each in reversed(list(enumerate(arguments.kwonlyargs))):
        if f"{method}.{each.arg}" in INTERNAL:
            del arguments.kwonlyargs[place], arguments.kw_defaults[place]


def _signature(cls: type, name: str, node: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
    parameters = list(_parameters(cls, node.args))
    returns = ast.unparse(node.returns) if node.returns and node.name != "__init__" else ""
    tail = f" -> {returns}" if returns else ""
    line = f"{name}({', '.join(parameters)}){tail}"
    if len(line) <= WIDTH:
        return line
    inner = ",\n".join(f"    {each}" for each in parameters)
    return f"{name}(\n{inner},\n){tail}"


def _parameters(cls: type, arguments: ast.arguments) -> Iterator[str]:
    first = len(arguments.args) - len(arguments.defaults)
    for position, each in enumerate(arguments.args):
        if each.arg not in ("self", "cls"):
            default = arguments.defaults[position - first] if position >= first else None
            yield _parameter(cls, each, default)
    if arguments.kwonlyargs:
        yield "*"
    for each, value in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        yield _parameter(cls, each, value)
    if arguments.kwarg:
        yield f"**{ast.unparse(arguments.kwarg)}"


def _parameter(cls: type, parameter: ast.arg, default: ast.expr | None) -> str:
    """Formats a parameter, without its type if its default or COMMON_PARAMETERS gives that."""
    typed = ast.unparse(parameter)
    of_default = type(default.value).__name__ if isinstance(default, ast.Constant) else None
    if typed == f"{parameter.arg}: {COMMON_PARAMETERS.get(parameter.arg, of_default)}":
        return parameter.arg + (f"={_default(cls, default)}" if default else "")
    return typed + (f" = {_default(cls, default)}" if default else "")


def _default(cls: type, node: ast.expr) -> str:
    """Formats a default as in the source, but shows the value of a constant instead of its name."""
    value = getattr(sys.modules[cls.__module__], ast.unparse(node), None)
    return repr(value) if isinstance(value, int | float | str) else ast.unparse(node)


def _text_of(node: ast.stmt | None) -> str:
    """Returns the attribute docstring that `node` holds, or an empty string."""
    match node:
        case ast.Expr(value=ast.Constant(value=str(text))):
            return inspect.cleandoc(text)
    return ""


def main() -> None:
    """Writes the page, or with --check verifies that it is up to date."""
    generate_sync_client.main()  # the page documents the generated client
    text = render()
    if "--check" not in sys.argv[1:]:
        TARGET.write_text(text)
    elif not TARGET.exists() or TARGET.read_text() != text:
        sys.exit("docs/reference/api.md is out of date: run `make docs` and commit the result")


if __name__ == "__main__":
    main()
