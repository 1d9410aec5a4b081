"""The catalogue's record of the test that found each mutant."""

import fcntl
import json
import os
from pathlib import Path
from typing import Final

from tools.mutants.planting import CATALOGUE, read_catalogue

FINDERS: Final = CATALOGUE / "finders.json"


def read_finders(path: Path) -> dict[str, str]:
    """Returns the recorded test of each mutant that has one."""
    return dict(json.loads(path.read_text()))


def record_finder(path: Path, name: str, test: str | None) -> None:
    """Records `test` for one mutant, or that it has none, and forgets mutants that are gone.

    Several shards may record at once, and an interrupt leaves the file whole.
    """
    names = read_catalogue()
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        finders = {**read_finders(path), name: test}
        kept = {each: finders[each] for each in sorted(names) if finders.get(each)}
        draft = path.with_name(f".{path.name}")
        draft.write_text(json.dumps(kept, indent=1) + "\n")
        draft.replace(path)
    finally:
        os.close(folder)
