#!/bin/sh
# Collects the files of a release in dist/, for `make release`. Publishes nothing.
# Usage: tools/build_release.sh COMPILED_WHEEL SITE. The environment's programs must be on PATH.
set -eu
compiled=$1
site=$2

command -v helm >/dev/null || {
    echo "helm is missing: install it, or run tests/install_programs.sh" >&2
    exit 2
}
rm -rf dist
# The pure wheel is built from the source distribution, which shows that no file is missing there.
python -m build --quiet --outdir dist
pure=$(ls dist/*-none-any.whl)
release=$(basename "$pure" -py3-none-any.whl)
version=${release##*-}

# make recompiles only after changes to Python files, but a wheel has other files too.
python - "$pure" "$compiled" <<'END'
import sys
from zipfile import ZipFile

pure, compiled = ({file.filename: file.CRC for file in ZipFile(path).filelist} for path in sys.argv[1:])
names = {name for name in pure | compiled if not name.endswith((".so", "/", "/RECORD", "/WHEEL"))}
stale = sorted(name for name in names if pure.get(name) != compiled.get(name))
if any(not name.endswith("/METADATA") for name in stale):
    sys.exit(f"the wheels differ in {', '.join(stale[:5])}: delete {sys.argv[2].rpartition('/dist/')[0]}, and retry")
if stale:
    print("warning: the compiled wheel has an earlier README as its description", file=sys.stderr)
END
auditwheel repair --wheel-dir dist "$compiled"
twine check --strict dist/*

helm package deploy/helm/kvstore --destination dist
test -e dist/*-"$version.tgz" || {
    echo "the version in deploy/helm/kvstore/Chart.yaml differs from that of $release" >&2
    exit 1
}
tar -czf "dist/$release-site.tar.gz" -C "$site" .
ls -l dist
