"""The options that all benchmarks have."""

from __future__ import annotations

import argparse


def parser_for(name: str, description: str) -> argparse.ArgumentParser:
    """Returns a parser for the benchmark `name`, with `--name` for its result file."""
    parser = argparse.ArgumentParser(
        prog=f"python -m benchmarks {name}",
        description=description,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--name", default=name, help=f"name of the result file ({name})")
    return parser
