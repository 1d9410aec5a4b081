"""Generates `Client` and `SyncLock` from AsyncClient and Lock, or verifies them with --check.

Each coroutine becomes a blocking method. Scans and locks become their blocking counterparts.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

PACKAGE: Final = Path(__file__).resolve().parent.parent / "kvstore" / "client"
SOURCES: Final = ("async_reader.py", "async_client.py", "async_admin.py", "lock/lock.py")
TARGET: Final = PACKAGE / "sync" / "sync_client.py"

HEAD: Final = '''\
# Written by tools/generate_sync_client.py from async_*.py and lock/lock.py.
"""The client for programs without asyncio: the methods of AsyncClient and Lock, for threads."""
'''
_NOT_GENERATED: Final = frozenset(
    {"aclose", "backup", "run", "acquire", "release", "from_url", "from_env"}
)
"""Methods that the blocking classes lack, or that their base classes implement differently."""
_FOR_THREADS: Final = {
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
    "Generator[SyncTerm, None, None]",
    "return terms_of(self._client._campaign(name, holder, ttl), self._background, self)",
)
"""The return type and the body of `campaign`, the only method that returns a generator."""
_ON_ONE_KEY: Final = frozenset(
    ("get", "exists", "get_record", "put", "delete", "increment", "append", "touch", "apply")
)
"""Single-key methods, which the calling thread may run itself instead of the background loop."""
_WORDS: Final = ((r"\bawait ", ""), (r"\basync (with|for)\b", r"\1"), ("aclosing", "closing"))
"""Substitutions that turn async examples in docstrings into blocking ones."""

_BASES: Final = {"ThreadedClient": "threads.py", "ThreadedLock": "lock.py"}
"""The module in sync/ of each handwritten base class."""
_IMPORT: Final = (ast.Import, ast.ImportFrom)
Function = ast.FunctionDef | ast.AsyncFunctionDef


def render() -> str:
    """Returns the text of the generated module."""
    trees = [ast.parse((PACKAGE / name).read_text()) for name in SOURCES]
    *client, lock = trees
    text = "\n".join(
        [
            HEAD,
            "from kvstore.client.sync.background import collected",
            "from collections.abc import Generator",
            "from kvstore.client.sync.coordination import SyncRegistration, SyncTerm, terms_of",
            "from kvstore.client.sync.snapshot import SyncSnapshot",
            "from kvstore.client.sync.threads import ThreadedClient",
            "from kvstore.client.sync.lock import ThreadedLock",
            "from kvstore.client.sync.scan import SyncScan",
            "from kvstore.client.sync.transaction import Transaction",
            "from kvstore.client.sync.watch import SyncWatch",
            *_imports(trees),
            *dict.fromkeys(_type_variables(trees)),
            *_for_threads("Client(ThreadedClient[V])", "self._client", *map(_class, client)),
            *_for_threads("SyncLock(ThreadedLock)", "self._lock", _class(lock)),
        ]
    )
    return _formatted(text)


def _for_threads(head: str, delegate: str, *sources: ast.ClassDef) -> Iterator[str]:
    """Yields a class with its base's docstring, whose methods (from `sources`) call `delegate`."""
    base = re.split(r"\W", head)[1]
    module = ast.parse((TARGET.parent / _BASES[base]).read_text())
    yield f"class {head}:"
    yield f'    """{ast.get_docstring(_class(module, base), clean=False)}"""'
    for method in (each for source in sources for each in _methods(source)):
        yield "    " + _method(method, delegate).replace("\n", "\n    ")


def _class(tree: ast.Module, name: str | None = None) -> ast.ClassDef:
    (found,) = (
        each
        for each in tree.body
        if isinstance(each, ast.ClassDef) and each.name in (name or each.name,)
    )
    return found


def _imports(trees: list[ast.Module]) -> Iterator[str]:
    """Yields all imports of the sources. Formatting removes the unused ones."""
    statements = [each for tree in trees for each in tree.body]
    yield from (ast.unparse(each) for each in statements if isinstance(each, _IMPORT))
    yield "if TYPE_CHECKING:"
    for each in statements:
        if isinstance(each, ast.If) and ast.unparse(each.test) == "TYPE_CHECKING":
            yield from (f"    {ast.unparse(one)}" for one in each.body)


def _type_variables(trees: list[ast.Module]) -> Iterator[str]:
    for tree in trees:
        for each in tree.body:
            match each:
                case ast.Assign(value=ast.Call(func=ast.Name(id="TypeVar"))):
                    yield ast.unparse(each)


def _methods(source: ast.ClassDef) -> Iterator[Function]:
    for each in source.body:
        if isinstance(each, Function) and not each.name.startswith("_"):
            yield from () if each.name in _NOT_GENERATED else (each,)


def _method(method: Function, delegate: str) -> str:
    returns = "" if method.returns is None else ast.unparse(method.returns)
    wrapper = "{}"
    if isinstance(method, ast.AsyncFunctionDef):
        options = {each.arg for each in method.args.kwonlyargs}
        # A call that reports progress has many steps, and its timeout is that of one step.
        is_timed = "timeout_s" in options and "progress" not in options
        wrapper = "self._background.run({}, timeout_s)" if is_timed else "self._background.run({})"
    for name, (other, its_wrapper) in _FOR_THREADS.items():
        if re.match(rf"{name}\b", returns):
            method.returns = ast.parse(returns.replace(name, other), mode="eval").body
            wrapper = its_wrapper
    text = ast.get_docstring(method, clean=False)
    if text is not None:  # otherwise the method is only a type overload
        for pattern, words in _WORDS:
            text = re.sub(pattern, words, text)
        call = f"{delegate}.{method.name}"
        if not method.decorator_list:  # not a property
            call += f"({', '.join(_passed_on(method.args))})"
        body = f"return {wrapper.format(call)}"
        if method.name in _ON_ONE_KEY:
            job = f"lambda client: {call.replace(delegate, 'client')}"
            body = f"return self._run_key_call({job}, timeout_s)"
        if "_derive" in wrapper:  # `_derive` cannot declare its return type
            gives = ast.unparse(method.returns or ast.Constant(None))
            body = f"view: {gives} = {wrapper.format(call)}\nreturn view"
        if method.name == "campaign":
            method.returns, body = ast.parse(_CAMPAIGN[0], mode="eval").body, _CAMPAIGN[1]
        body = _FIRST.get(method.name, "") + body
        method.body = [ast.Expr(ast.Constant(text)), *ast.parse(body).body]
    return ast.unparse(method).replace("async def ", "def ", 1)


def _passed_on(arguments: ast.arguments) -> Iterator[str]:
    for each in arguments.args[1:]:
        is_iterable = each.annotation and ast.unparse(each.annotation).startswith("Iterable[")
        yield f"collected({each.arg})" if is_iterable else each.arg
    yield from (f"{each.arg}={each.arg}" for each in arguments.kwonlyargs)


def _formatted(text: str) -> str:
    ruff = (str(Path(sys.executable).with_name("ruff")),)
    for command in (("check", "--fix-only", "--quiet"), ("format", "--quiet")):
        ran = subprocess.run(
            (*ruff, *command, "--stdin-filename", str(TARGET), "-"),
            input=text,
            capture_output=True,
            text=True,
            check=True,
        )
        text = ran.stdout
    return text


def main() -> None:
    """Writes the module, or with --check verifies that it is up to date."""
    text = render()
    if "--check" not in sys.argv[1:]:
        TARGET.write_text(text)
    elif not TARGET.exists() or TARGET.read_text() != text:
        sys.exit(
            "kvstore/client/sync/sync_client.py differs from AsyncClient: run `make docs` and "
            "commit the result"
        )


if __name__ == "__main__":
    main()
