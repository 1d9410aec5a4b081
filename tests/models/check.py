"""What `make models` demands of each model."""

import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.models.spin import FOLDER, Inconclusive, outcomes_of, search, switches_of


@dataclass(frozen=True)
class Model:
    path: Path
    ci: str
    large: Sequence[str] = ()


def read_models() -> dict[str, Model]:
    tables = tomllib.loads((FOLDER / "bounds.toml").read_text())
    return {name: Model(FOLDER / f"{name}.pml", **table) for name, table in tables.items()}


def problems_of(model: Model, *, is_large: bool = False) -> Iterator[str]:
    """Checks `model` and its planted bugs, prints each search, and yields what is wrong."""
    try:
        for bounds in (model.ci, *(model.large if is_large else ())):
            found = search(model.path, bounds)
            size = f"{found.states:,} states, {found.memory_mb:.0f} MB"
            print(f"{model.path.name} with {bounds}: {size}", flush=True)
            if found.counterexample is not None:
                yield f"an assertion fails with {bounds}\n{found.counterexample}"
                return
            if bounds == model.ci:
                for outcome in sorted(outcomes_of(model.path) - found.outcomes):
                    yield f"the outcome {outcome} is never reached"
        for bug in switches_of(model.path):
            if search(model.path, model.ci, bug).counterexample is None:
                yield f"the planted bug {bug} is not found"
            else:
                print(f"  finds {bug}", flush=True)
    except Inconclusive as problem:
        yield f"the search is incomplete\n{problem}"
