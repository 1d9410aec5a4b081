"""Checks the models and their planted bugs with Spin."""

import argparse
import shutil
import sys

from tests.models.check import problems_of, read_models
from tests.models.spin import search, switches_of


def main() -> int:
    models = read_models()
    by_bug = {bug: model for model in models.values() for bug in switches_of(model.path)}
    parser = argparse.ArgumentParser(prog="python -m tests.models", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="MODEL", help=", ".join(models))
    parser.add_argument("--large", action="store_true", help="add the bounds of the nightly run")
    parser.add_argument("--bug", choices=by_bug, metavar="NAME", help="print its counterexample")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - models.keys():
        parser.error(f"there is no model {min(unknown)}; choose from {', '.join(models)}")
    if not (shutil.which("spin") and shutil.which("cc")):
        parser.error("the models need Spin and a C compiler: apt install spin gcc")
    if arguments.bug:
        model = by_bug[arguments.bug]
        steps = search(model.path, model.ci, arguments.bug).counterexample
        print("the planted bug is not found" if steps is None else steps)
        return int(steps is None)
    exit_code = 0
    for name in arguments.names or models:
        for problem in problems_of(models[name], is_large=arguments.large):
            print(f"FAILED tests/models/{name}.pml: {problem}", flush=True)
            exit_code = 1
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
