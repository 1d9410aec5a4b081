"""Runs one test program with AsyncClient, and without its `async` and `await` with Client."""

import ast
import asyncio
import inspect
import textwrap

import pytest

from kvstore import AsyncClient, Client

with_both_clients = pytest.mark.parametrize("kind", [AsyncClient, Client])


def run_program(program, kind, endpoints, *arguments):
    """Calls `program(kv, *arguments)`, an async function, with a new client of this `kind`."""
    if kind is Client:
        with Client(endpoints, timeout_s=30) as kv:
            return blocking(program)(kv, *arguments)

    async def main():
        async with AsyncClient(endpoints, timeout_s=30) as kv:
            return await program(kv, *arguments)

    return asyncio.run(main())


class _WithoutAsync(ast.NodeTransformer):
    def visit(self, node):
        node = self.generic_visit(node)
        if isinstance(node, ast.Await):
            return node.value
        if isinstance(node, ast.comprehension):
            node.is_async = 0
        if isinstance(node, ast.Name) and node.id == "anext":
            node.id = "next"
        if type(node).__name__.startswith("Async"):
            return getattr(ast, type(node).__name__.removeprefix("Async"))(**vars(node))
        return node


def blocking(program):
    """Returns the blocking twin of `program`, with the same file and line numbers."""
    lines, first = inspect.getsourcelines(program)
    tree = _WithoutAsync().visit(ast.parse(textwrap.dedent("".join(lines))))
    tree.body[0].decorator_list = []
    names = program.__globals__ | inspect.getclosurevars(program).nonlocals
    exec(compile(ast.increment_lineno(tree, first - 1), inspect.getfile(program), "exec"), names)
    return names[program.__name__]
