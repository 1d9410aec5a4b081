"""The options that all benchmarks have."""

import argparse
from typing import Any


class BenchmarkParser(argparse.ArgumentParser):
    """Names the result file so that a run with `--only` does not overwrite the full result."""

    benchmark = ""

    def parse_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parses the arguments, and fills in `--name` if it is missing."""
        parsed = super().parse_args(args, namespace)
        if parsed.name is None:
            is_full = getattr(parsed, "only", None) == self.get_default("only")
            parsed.name = self.benchmark if is_full else f"{self.benchmark}-partial"
        return parsed


def parser_for(name: str, description: str) -> argparse.ArgumentParser:
    """Returns a parser for the benchmark `name`, with `--name` for its result file."""
    parser = BenchmarkParser(
        prog=f"python -m benchmarks {name}",
        description=description,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.benchmark = name
    text = f"name of the result file ({name}; {name}-partial if only some cases run)"
    parser.add_argument("--name", help=text)
    return parser
