"""Runs all programs against the given endpoints, and prints their results as JSON."""

import asyncio
import inspect
import json
import sys
import traceback
import warnings

from . import coordination, reading, transactions, values


def main(endpoints: str) -> None:
    # Python's own warning.
    warnings.filterwarnings("ignore", r"This process .* is multi-threaded", DeprecationWarning)
    results = {}
    for module in (coordination, reading, transactions, values):
        for name, program in inspect.getmembers(module, inspect.isfunction):
            if program.__module__ != module.__name__ or name.startswith("_"):
                continue
            try:
                result = program(f"kvstore://{endpoints}/{name}/?timeout=60")
                results[name] = asyncio.run(result) if inspect.iscoroutine(result) else result
            except Exception as error:
                traceback.print_exc()
                results[name] = {"raised": repr(error)}
    lines = [f"  {json.dumps(name)}: {json.dumps(result)}" for name, result in results.items()]
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    main(sys.argv[1])
