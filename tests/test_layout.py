"""The product's folders stay small enough to read with `ls`."""

from pathlib import Path

ROOT = Path(__file__).parents[1]
FILES_MAX = 22


def test_no_package_exceeds_the_file_limit():
    packages = [
        init.parent for top in ("kvstore", "cluster") for init in (ROOT / top).rglob("__init__.py")
    ]
    sizes = {str(each.relative_to(ROOT)): len(list(each.glob("*.py"))) for each in packages}
    assert len(sizes) > 50
    assert {name: size for name, size in sizes.items() if size > FILES_MAX} == {}
