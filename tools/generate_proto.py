"""Generates kvstore/generated from proto/, or with --check verifies that it is up to date.

The code generator has a fixed version, outside the virtual environment. Generated code needs a
runtime at least as new as its generator. So the code is generated with the oldest supported protoc,
and tests run with the newest runtime.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PROTO = ROOT / "proto"
TARGET = ROOT / "kvstore" / "generated"
PUBLIC = Path("kvstore", "v1")
"""The .proto files in this folder also get grpcio stubs, and are copied into the package."""
GENERATOR_VERSION = "1.76.0"
"""The version of grpcio-tools. Generated code needs a grpcio and a protobuf at least as new as its
generator, so this version must match the lower bounds in pyproject.toml."""
# protoc writes imports relative to proto/; ours live under kvstore.generated.
IMPORT = re.compile(r"^from (kvstore|cluster)\.v1 import", re.MULTILINE)
# A module imports another only to load its messages first, which a lazy import would not do.
DEPENDENCY = re.compile(r"^from kvstore\.generated\S+ import \w+_pb2 as (\w+)$", re.MULTILINE)


def generator() -> Path:
    """Returns the folder with grpcio-tools, which is installed on first use. It stays out of the
    virtual environment, where it would restrict the version of protobuf."""
    folder = ROOT / "build" / f"grpcio-tools-{GENERATOR_VERSION}-{sys.implementation.cache_tag}"
    if not folder.exists():
        install = ("install", "--quiet", "--no-deps", f"grpcio-tools=={GENERATOR_VERSION}")
        subprocess.run((sys.executable, "-m", "pip", *install, "--target", folder), check=True)
    return folder


def protoc(sources: list[Path], *options: str) -> None:
    """Runs the generator, without the packages of the virtual environment."""
    command = (sys.executable, "-S", "-m", "grpc_tools.protoc", f"-I{PROTO}", *options)
    if subprocess.call((*command, *map(str, sources)), cwd=generator()) != 0:
        sys.exit("protoc failed")


def generate(target: Path) -> None:
    """Writes the modules and type stubs of every .proto file below `target`; see PUBLIC."""
    protoc(sorted(PROTO.rglob("*.proto")), f"--python_out={target}", f"--pyi_out={target}")
    public = sorted((PROTO / PUBLIC).glob("*.proto"))
    services = [path for path in public if "\nservice " in path.read_text()]
    protoc(services, f"--grpc_python_out={target}")
    for path in public:
        shutil.copy(path, target / PUBLIC)
    for path in sorted([*target.rglob("*_pb2*.py"), *target.rglob("*_pb2.pyi")]):
        text = IMPORT.sub(r"from kvstore.generated.\1.v1 import", path.read_text())
        if path.name.endswith("_pb2.py"):
            text = DEPENDENCY.sub(r"\g<0>\n\1.DESCRIPTOR  # resolves a lazy import", text)
        path.write_text(text)
        for folder in path.relative_to(target).parents:
            (target / folder / "__init__.py").touch()


def contents(folder: Path) -> dict[str, str]:
    """Returns the text of every generated file, by its path relative to `folder`."""
    return {
        str(p.relative_to(folder)): p.read_text()
        for p in sorted(folder.rglob("*"))
        if p.suffix in (".py", ".pyi", ".proto") and p.stem != "__init__"
    }


def main() -> None:
    """Writes the generated code, or with --check verifies that it is up to date."""
    if "--check" not in sys.argv[1:]:
        generate(TARGET)
        return
    with tempfile.TemporaryDirectory() as scratch:
        generate(Path(scratch))
        if contents(Path(scratch)) != contents(TARGET):
            sys.exit(
                "kvstore/generated differs from proto/: run `make proto` and commit the result"
            )


if __name__ == "__main__":
    main()
