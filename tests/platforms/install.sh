#!/usr/bin/env bash
# Usage: install.sh windows|arm64 FOLDER PYTHON
#
# Installs this checkout into a Python of another platform, and writes FOLDER/bin/python and
# FOLDER/bin/kvstore, which start it under Wine or qemu. A second run replaces only kvstore and its
# dependencies. PYTHON is an interpreter of this machine.
#
# Needs Debian 12 on x86-64, and micromamba. Installing Wine needs root; everything else stays in FOLDER.
set -euo pipefail

platform=$1
folder=$(realpath --canonicalize-missing "$2")
checkout=$(cd "$(dirname "$0")/../.." && pwd)
wine=/usr/lib/wine/wine64

fail() {
    echo "make test-$platform $*" >&2
    exit 2
}

apt_get() {
    if [ "$(id -u)" -eq 0 ]; then apt-get -qq update; fi
    DEBIAN_FRONTEND=noninteractive apt-get -qq -o APT::Sandbox::User="$(id -un)" "$@" >/dev/null
}

create_python() { # CONDA_PLATFORM PACKAGE...
    rm -rf "$folder/python"
    micromamba create --yes --quiet --root-prefix "$folder/downloads" --prefix "$folder/python" \
        --override-channels --channel conda-forge --no-pyc --platform "$1" python=3.14 "${@:2}"
    rm -rf "$folder/downloads"
}

# Unlike pip, uv evaluates the markers of dependencies for the platform that it installs for.
install_packages() { # UV_PLATFORM SITE_PACKAGES EXTRAS [PACKAGE...]
    "$folder/tools/bin/uv" pip install --quiet --no-cache --python "$folder/tools/bin/python" \
        --python-version 3.14 --python-platform "$1" --target "$folder/python/$2" \
        --only-binary :all: --reinstall-package kvstore "${wheel}[$3]" "${@:4}"
}

write_program() { # NAME, with the script on standard input
    { printf '#!/bin/sh\nunset PYTHONDONTWRITEBYTECODE\n' && cat; } >"$folder/bin/$1"
    chmod +x "$folder/bin/$1"
}

# Python under Wine needs pipes, and not files, as its standard streams.
through_pipes() { : | "$@" 2>&1 | cat; }

prepare_windows() {
    local packages=(wine wine64 binutils-mingw-w64-x86-64 iproute2)
    if [ ! -x $wine ] || ! hash x86_64-w64-mingw32-ld ip 2>/dev/null; then
        [ "$(id -u)" -eq 0 ] || fail "needs Wine. As root: apt install ${packages[*]}"
        apt_get install --no-install-recommends "${packages[@]}"
    fi
    create_python win-64
    rm "$folder/python/DLLs/_wmi.pyd" # crashes Wine 8, and the module `platform` works without it
    # Without the mount manager, which Wine would ask about every file, Python starts twice as fast.
    write_program wine <<END
export WINEPREFIX="$folder/wine" WINEDEBUG=-all LC_ALL=C.UTF-8
export WINEDLLOVERRIDES=mscoree,mshtml,winedbg.exe,mountmgr.sys=
export WINEPATH="Z:$folder/python;Z:$folder/python/Library/bin;Z:$folder/python/Scripts"
exec $wine "\$@"
END
    write_program wineserver <<<"WINEPREFIX=\"$folder/wine\" exec ${wine%/*}/wineserver64 \"\$@\""
    write_program python <<<"exec \"$folder/bin/wine\" \"$folder/python/python.exe\" \"\$@\""
    write_program kvstore <<<"exec \"$folder/bin/wine\" \"$folder/python/Scripts/kvstore.exe\" \"\$@\""
    through_pipes "$folder/bin/wine" winecfg -v win10
    # Libraries in Rust call ProcessPrng, which Wine 8 lacks. This DLL forwards it to RtlGenRandom.
    printf 'EXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$folder/random.def"
    x86_64-w64-mingw32-ld --shared --entry 0 "$folder/random.def" \
        --output "$folder/wine/drive_c/windows/system32/bcryptprimitives.dll"
}

install_windows() {
    install_packages x86_64-pc-windows-msvc Lib/site-packages http,parquet,telemetry,test pip
    # Only a pip that runs on Windows writes kvstore.exe.
    through_pipes "$folder/bin/python" -m pip --isolated install --quiet --no-index --no-deps \
        --ignore-installed --no-compile "$wheel"
}

prepare_arm64() {
    mkdir -p "$folder/packages"
    (cd "$folder/packages" && apt_get download qemu-user-static libc6-arm64-cross)
    dpkg --fsys-tarfile "$folder"/packages/qemu-user-static_*.deb |
        tar --extract --strip-components 3 --directory "$folder/bin" ./usr/bin/qemu-aarch64-static
    dpkg --extract "$folder"/packages/libc6-arm64-cross_*.deb "$folder/libc"
    rm -r "$folder/packages"
    CONDA_OVERRIDE_GLIBC=2.36 create_python linux-aarch64 libstdcxx
    # -0 makes this script sys.executable, so that child processes run under qemu too.
    write_program python <<END
exec "$folder/bin/qemu-aarch64-static" -L "$folder/libc/usr/aarch64-linux-gnu" -0 "$folder/bin/python" \\
    -E PYTHONHOME="$folder/python" -E LD_LIBRARY_PATH="$folder/python/lib" "$folder/python/bin/python3.14" "\$@"
END
    write_program kvstore <<<"exec \"$folder/bin/python\" -P -m kvstore \"\$@\""
}

install_arm64() {
    install_packages aarch64-manylinux_2_28 lib/python3.14/site-packages redis,http
    # Writes the bytecode, which would otherwise delay the first start of a node.
    "$folder/bin/python" -P -c 'import kvstore.server.node.process, kvstore.cli.run'
}

[ "$(uname -m)" = x86_64 ] && command -v apt-get >/dev/null || fail "needs Debian on x86-64"
command -v micromamba >/dev/null || fail "needs micromamba, to install a Python from conda-forge"
mkdir -p "$folder/bin"
if [ ! "$folder/.prepared" -nt "$0" ]; then
    "$3" -m venv "$folder/tools"
    "$folder/tools/bin/pip" install --quiet --disable-pip-version-check uv
    "prepare_$platform"
    touch "$folder/.prepared"
fi
rm -rf "$folder/wheel"
"$folder/tools/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$folder/wheel" "$checkout"
wheel=$(echo "$folder"/wheel/*.whl)
"install_$platform"
through_pipes "$folder/bin/kvstore" --version
