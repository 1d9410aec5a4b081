"""Creates an environment with a wheel of kvstore, which takes all other packages from this one.

Usage: python tools/layer_environment.py FOLDER WHEEL. That saves installing 1.4 GB a second time.
"""

import subprocess
import sys
import sysconfig
import venv
from pathlib import Path


def main(folder: Path, wheel: str) -> None:
    """Creates the environment in `folder`."""
    venv.create(folder, symlinks=True)
    programs = folder / "bin"
    pip = [sys.executable, "-m", "pip", "--python", str(programs / "python")]
    subprocess.run([*pip, "install", "--quiet", "--no-deps", wheel], check=True)
    # Python ignores the .pth files of a folder that is added this way, so the checkout stays out.
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(folder)}))
    (packages / "shared.pth").write_text(sysconfig.get_path("purelib") + "\n")
    for program in Path(sysconfig.get_path("scripts")).iterdir():
        if program.is_file() and not (copy := programs / program.name).exists():
            # A script names its interpreter in its first lines.
            content = program.read_bytes()
            if content.startswith(b"#!"):
                content = content.replace(sys.prefix.encode(), bytes(folder))
            copy.write_bytes(content)
            copy.chmod(program.stat().st_mode)


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute(), sys.argv[2])
