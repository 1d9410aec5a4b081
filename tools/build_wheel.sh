#!/bin/sh
# Writes a source distribution and the compiled wheel to a folder: tools/build_wheel.sh DIST [PYTHON].
# Takes five minutes; needs a C compiler, and the package `build` in PYTHON's environment.
# With OPTIMIZE=no, the C compiler does not optimize. That builds faster, and is enough for tests.
# With UNPACK_ONLY=yes, it only prepares the sources in build/unpacked, for cibuildwheel.
#
# The wheel is built from the unpacked distribution: compiled modules next to the sources would hide
# later edits. mypyc names modules by their folders, so cluster/ moves to where it is installed. The
# shared library and its headers are inside the kvstore package, so CPATH points the compiler there.
set -eu
dist=$1
python=${2:-python}
unpacked=build/unpacked
mypyc=$PWD/build/mypyc

command -v cc >/dev/null || {
    echo "a C compiler is missing: apt-get install gcc libc6-dev" >&2
    exit 2
}
"$python" -m build --sdist --outdir "$dist"
rm -rf "$unpacked" "$mypyc"
mkdir -p "$unpacked" "$mypyc"
tar -xzf "$dist"/kvstore-*.tar.gz -C "$unpacked" --strip-components 1
mv "$unpacked/cluster" "$unpacked/kvstore/cluster"
sed -i.bak -e '/^exclude = ...kvstore.cluster..$/d' \
    -e '/^.build.targets.wheel.force-include.$/,/^$/d' "$unpacked/hatch.toml"
test -z "${UNPACK_ONLY:-}" || exit 0

# Link-time optimization inlines mypyc's helpers into all modules, and uses every core. Not all
# linkers have it. The flags go into CPPFLAGS, because CFLAGS would replace Python's own.
flags=-fvisibility=hidden
if [ "${OPTIMIZE:-yes}" = no ]; then
    sed -i.bak 's/^opt_level = .*/opt_level = "0"/' "$unpacked/hatch.toml"
    # Clang takes a third of GCC's time, and less still if it reads the huge headers only once.
    if [ -z "${CC:-}" ] && command -v clang >/dev/null; then
        export CC=clang
        sed -i.bak 's/^multi_file = .*/multi_file = false/' "$unpacked/hatch.toml"
    fi
elif echo 'int main(void) { return 0; }' |
    ${CC:-cc} -Werror -flto=auto -x c -o "$mypyc/probe" - 2>/dev/null; then
    flags="$flags -flto=auto"
fi
export CPPFLAGS="$flags ${CPPFLAGS:-}"
HATCH_BUILD_HOOKS_ENABLE=1 HATCH_MYPYC_BUILD_DIR=$mypyc CPATH=$mypyc/build/kvstore \
    "$python" -m build --wheel --outdir "$dist" "$unpacked"
