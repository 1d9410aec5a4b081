"""Generates the blocking classes from their async counterparts, or verifies them with --check.

Each coroutine becomes a blocking method. Scans and locks become their blocking counterparts.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from typing import Final

from kvstore.operations.operation import WRITE_TYPES, method_name

PACKAGE: Final = Path(__file__).resolve().parent.parent / "kvstore" / "client"


@dataclass(frozen=True, slots=True)
class BlockingClass:
    """A class to generate. Paths are relative to PACKAGE."""

    name: str
    base: str
    """The handwritten base class, which also provides the docstring."""
    base_path: str
    delegate: str
    """The expression for the async object that the methods call."""
    sources: tuple[str, ...]
    """The modules whose public class provides the methods."""


MODULES: Final[dict[str, tuple[str, *tuple[BlockingClass, ...]]]] = {
    "sync/sync_client.py": (
        "The client for programs without asyncio: AsyncClient and Lock, for threads.",
        BlockingClass(
            "Client",
            "ThreadedClient[V]",
            "sync/threads.py",
            "self._client",
            (
                "async_keys.py",
                "async_reader.py",
                "async_watches.py",
                "async_client.py",
                "async_locks.py",
                "async_admin.py",
            ),
        ),
        BlockingClass("SyncLock", "ThreadedLock", "sync/lock.py", "self._lock", ("lock/lock.py",)),
    ),
    "sync/snapshot.py": (
        "The blocking form of a snapshot.",
        BlockingClass(
            "SyncSnapshot",
            "ThreadedSnapshot[V]",
            "sync/contexts.py",
            "self._source",
            ("snapshot/snapshot.py",),
        ),
    ),
    "sync/transaction.py": (
        "The blocking form of a transaction.",
        BlockingClass(
            "Transaction",
            "ThreadedTransaction[V]",
            "sync/contexts.py",
            "self._source",
            ("txn/transaction.py",),
        ),
    ),
}
"""The docstring and the classes of each generated module."""

_BLOCKING_IMPORTS: Final = {
    "background": "collected",
    "contexts": "ThreadedSnapshot, ThreadedTransaction",
    "coordination": "SyncCampaign, SyncRegistration",
    "live": "SyncLive",
    "lock": "ThreadedLock",
    "scan": "SyncScan",
    "snapshot": "SyncSnapshot",
    "threads": "ThreadedClient",
    "transaction": "Transaction",
    "watch": "SyncWatch",
}
"""The names that generated code may use, by module in sync/."""
_NOT_GENERATED: Final = frozenset(
    {
        "aclose",
        "backup",
        "run",
        "acquire",
        "release",
        "from_url",
        "from_env",
        "commit",
        "changed",
        "update",
        "watch_holder",
    }
)
"""Methods that the blocking classes lack, or that their base classes implement differently."""
_FOR_THREADS: Final = {
    "AsyncLive": ("SyncLive", "SyncLive({}, self._background, self)"),
    "AsyncScan": ("SyncScan", "SyncScan({}, self._background.iterate, self)"),
    "AsyncSnapshot": ("SyncSnapshot", "SyncSnapshot({}, self._background, self)"),
    "AsyncTransaction": ("Transaction", "Transaction({}, self._background, self)"),
    "AsyncWatch": ("SyncWatch", "SyncWatch({}, self._background, self)"),
    "Lock": ("SyncLock", "SyncLock({}, self._background, self)"),
    "Registration": ("SyncRegistration", "SyncRegistration({}, self._background, self)"),
    "Self": ("Self", "self._derive({})"),
    "AsyncClient": ("Client", "self._derive({})"),
}
"""For each async return type, the blocking type and the expression that converts to it."""
_FIRST: Final = {
    "get": "if (known := self._get_cached(key, consistency)) is not None:\n    return known[0]\n"
}
"""Code that a method runs before it calls the async client."""
_CAMPAIGN: Final = (
    "SyncCampaign",
    "return SyncCampaign(self._client._candidate(name, holder, ttl), self._background, self)",
)
"""The return type and the body of `campaign`, whose blocking form does not wrap the async one."""
_ON_ONE_KEY: Final = frozenset(
    ("get", "exists", "get_record", "apply", *map(method_name, WRITE_TYPES))
)
"""Single-key methods, which the calling thread may run itself instead of the background loop."""
_SMALL_READS: Final = frozenset(("count", "get_many", "get_many_records"))
"""Methods of the client that begin in the calling thread, and may end on the background loop."""
_WORDS: Final = (
    (r"\bawait ", ""),
    (r"\basync (with|for)\b", r"\1"),
    ("aclosing", "closing"),
    (r"`AsyncClient\.", "`Client."),
)
"""Substitutions that turn async examples in docstrings into blocking ones."""

_IMPORT: Final = (ast.Import, ast.ImportFrom)
Function = ast.FunctionDef | ast.AsyncFunctionDef


def render(target: Path, docstring: str, classes: Sequence[BlockingClass]) -> str:
    """Returns the text of the generated module `target`."""
    trees = [_parse(path) for each in classes for path in each.sources]
    text = "\n".join(
        [
            "# Written by tools/generate_sync_client.py; do not edit.",
            f'"""{docstring}"""',
            *(
                f"from kvstore.client.sync.{module} import {names}"
                for module, names in _BLOCKING_IMPORTS.items()
                if module != target.stem
            ),
            *_imports(trees),
            *(line for each in classes for line in _for_threads(each)),
        ]
    )
    return _formatted(target, text)


def _for_threads(blocking: BlockingClass) -> Iterator[str]:
    """Yields the lines of a class, with the docstring of its base."""
    base = _class(blocking.base_path, blocking.base.removesuffix("[V]"))
    yield f"class {blocking.name}({blocking.base}):"
    yield f'    """{ast.get_docstring(base, clean=False)}"""'
    for method in (each for path in blocking.sources for each in _methods(_class(path))):
        yield "    " + _method(method, blocking).replace("\n", "\n    ")


def _parse(path: str) -> ast.Module:
    return ast.parse((PACKAGE / path).read_text())


def _class(path: str, name: str | None = None) -> ast.ClassDef:
    """Returns the class `name` of a module, or else its only public class."""
    (found,) = (
        each
        for each in _parse(path).body
        if isinstance(each, ast.ClassDef)
        and (each.name == name if name else not each.name.startswith("_"))
    )
    return found


def _imports(trees: list[ast.Module]) -> Iterator[str]:
    """Yields all imports of the sources. Formatting removes the unused ones."""
    statements = [each for tree in trees for each in tree.body]
    yield from (ast.unparse(each) for each in statements if isinstance(each, _IMPORT))
    for_types = [
        f"    {ast.unparse(one)}"
        for each in statements
        if isinstance(each, ast.If) and ast.unparse(each.test) == "TYPE_CHECKING"
        for one in each.body
    ]
    if for_types:
        yield from ("if TYPE_CHECKING:", *for_types)


def _methods(source: ast.ClassDef) -> Iterator[Function]:
    for each in source.body:
        if isinstance(each, Function) and not each.name.startswith("_"):
            yield from () if each.name in _NOT_GENERATED else (each,)


def _method(method: Function, blocking: BlockingClass) -> str:
    delegate, is_client = blocking.delegate, blocking.name == "Client"
    returns = "" if method.returns is None else ast.unparse(method.returns)
    wrapper = "{}"
    if isinstance(method, ast.AsyncFunctionDef):
        options = {each.arg for each in method.args.kwonlyargs}
        # A count, or a call that reports progress, has many steps, each with its own timeout.
        is_timed = "timeout_s" in options and "progress" not in options and method.name != "count"
        wrapper = "self._background.run({}, timeout_s)" if is_timed else "self._background.run({})"
        if blocking.name == "Transaction" and method.name in _ON_ONE_KEY:
            wrapper = "self._run_step({})"
        if is_client and method.name in _SMALL_READS:
            delegate = "self._inline_client"
            wrapper = wrapper.replace("_background.run", "_run_read")
    for name, (other, its_wrapper) in _FOR_THREADS.items():
        if re.match(rf"{name}\b", returns):
            method.returns = ast.parse(returns.replace(name, other), mode="eval").body
            wrapper = its_wrapper
    wrapper = wrapper.replace("_background.iterate", "_iterate") if is_client else wrapper
    text = ast.get_docstring(method, clean=False)
    if text is not None:  # otherwise the method is only a type overload
        for pattern, words in _WORDS:
            text = re.sub(pattern, words, text)
        call = f"{delegate}.{method.name}"
        if not method.decorator_list:  # not a property
            call += f"({', '.join(_passed_on(method.args))})"
        body = f"return {wrapper.format(call)}"
        if is_client and method.name in _ON_ONE_KEY:
            job = f"lambda client: {call.replace(delegate, 'client')}"
            body = f"return self._run_key_call({job}, timeout_s)"
        if "_derive" in wrapper:  # `_derive` cannot declare its return type
            gives = ast.unparse(method.returns or ast.Constant(None))
            body = f"view: {gives} = {wrapper.format(call)}\nreturn view"
        if method.name == "campaign":
            method.returns, body = ast.parse(_CAMPAIGN[0], mode="eval").body, _CAMPAIGN[1]
        if is_client:
            body = _FIRST.get(method.name, "") + body
        checks = takewhile(_is_usage_check, method.body[1:])
        method.body = [ast.Expr(ast.Constant(text)), *checks, *ast.parse(body).body]
    return ast.unparse(method).replace("async def ", "def ", 1)


def _is_usage_check(statement: ast.stmt) -> bool:
    """Returns whether the blocking method must repeat `statement`, in the calling thread."""
    check = statement.body[0] if isinstance(statement, ast.If) else statement
    return re.match(r"(\w+ = )?self\._usage\.", ast.unparse(check)) is not None


def _passed_on(arguments: ast.arguments) -> Iterator[str]:
    for each in arguments.args[1:]:
        is_iterable = each.annotation and ast.unparse(each.annotation).startswith("Iterable[")
        yield f"collected({each.arg})" if is_iterable else each.arg
    yield from (f"{each.arg}={each.arg}" for each in arguments.kwonlyargs)


def _formatted(target: Path, text: str) -> str:
    ruff = (str(Path(sys.executable).with_name("ruff")),)
    fix = ("check", "--fix-only", "--quiet", "--extend-select", "TC005")  # empty TYPE_CHECKING
    for command in (fix, ("format", "--quiet")):
        ran = subprocess.run(
            (*ruff, *command, "--stdin-filename", str(target), "-"),
            input=text,
            capture_output=True,
            text=True,
            check=True,
        )
        text = ran.stdout
    return text


def main() -> None:
    """Writes the modules, or with --check verifies that they are up to date."""
    for path, (docstring, *classes) in MODULES.items():
        target = PACKAGE / path
        text = render(target, docstring, classes)
        if "--check" not in sys.argv[1:]:
            target.write_text(text)
        elif not target.exists() or target.read_text() != text:
            sys.exit(f"kvstore/client/{path} is out of date: run `make docs` and commit the result")


if __name__ == "__main__":
    main()
