"""The sources avoid three constructs that mypyc miscompiles without a warning.

- A class that stays interpreted inherits from a compiled one.
- A compiled coroutine awaits in `finally`: it may end by raising another coroutine's exception.
- A function catches a compiled exception, and later another one under the same name. The name keeps
  its first type, so the later clause raises TypeError.
"""

import ast
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[1]
_INHERITS = re.compile(r"^class \w+\(", re.MULTILINE)


def compiled_modules() -> set[Path]:
    """Returns the modules that `make wheel` compiles, according to hatch.toml."""
    settings = tomllib.loads((ROOT / "hatch.toml").read_text())
    hook = settings["build"]["targets"]["wheel"]["hooks"]["mypyc"]
    # When installed, cluster/ is in kvstore/. Here that is a symlink, which globs do not follow.
    patterns, excluded = (
        [each.removeprefix("/").replace("kvstore/cluster", "cluster") for each in hook[name]]
        for name in ("include", "exclude")
    )
    found = {path for pattern in patterns for path in ROOT.glob(pattern)}
    left_out = {ROOT / each for each in excluded}
    return {path for path in found - left_out if path.name != "__init__.py"}


def name_of(path: Path) -> str:
    """Returns the import name of the module at `path`."""
    name = ".".join(path.relative_to(ROOT).with_suffix("").parts)
    return name if name.startswith("kvstore.") else f"kvstore.{name}"


def bases(tree: ast.Module) -> Iterator[tuple[str, str, str]]:
    """Yields (class name, base's module, base's name) for each imported base class."""
    imported = {
        name.asname or name.name: (node.module or "", name.name)
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom)
        for name in node.names
    }
    for node in ast.walk(tree):
        for base in node.bases if isinstance(node, ast.ClassDef) else ():
            named = base.value if isinstance(base, ast.Subscript) else base
            if isinstance(named, ast.Name) and named.id in imported:
                yield (node.name, *imported[named.id])


def test_no_interpreted_class_inherits_from_a_compiled_one() -> None:
    compiled = compiled_modules()
    assert len(compiled) > 100
    names = {name_of(path) for path in compiled}
    wrong = [
        f"{path.relative_to(ROOT)}: {name} inherits from {module}.{base}"
        for path in (ROOT / "kvstore").rglob("*.py")
        if path not in compiled and _INHERITS.search(text := path.read_text())
        for name, module, base in bases(ast.parse(text))
        if module in names
    ]
    assert wrong == []


def test_no_compiled_coroutine_awaits_in_finally() -> None:
    wrong = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in sorted(compiled_modules())
        if "finally:" in (text := path.read_text()) and "await " in text
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Try)
        if any(isinstance(inner, ast.Await) for last in node.finalbody for inner in ast.walk(last))
    ]
    assert wrong == []


def test_no_name_of_a_compiled_exception_is_reused_for_another() -> None:
    trees = {path: ast.parse(path.read_text()) for path in sorted(compiled_modules())}
    classes = {
        node.name for tree in trees.values() for node in tree.body if isinstance(node, ast.ClassDef)
    }
    functions = [
        (path, node)
        for path, tree in trees.items()
        for node in ast.walk(tree)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    ]
    wrong = []
    for path, function in functions:
        clauses = [each for each in ast.walk(function) if isinstance(each, ast.ExceptHandler)]
        first: dict[str, list[str]] = {}
        for clause in sorted(clauses, key=lambda each: each.lineno):
            if clause.name and clause.type:
                caught = re.findall(r"\w+", ast.unparse(clause.type))
                earlier = first.setdefault(clause.name, caught)
                if earlier != caught and classes.issuperset(earlier):
                    wrong.append(f"{path.relative_to(ROOT)}:{clause.lineno}")
    assert wrong == []
