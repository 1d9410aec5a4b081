#!/bin/sh
# Makes sure that a virtual environment exists: tools/create_venv.sh VENV [PYTHON].
# Without PYTHON, it takes the first Python 3.14, or gets one through uv, and never replaces an
# environment.
venv=$1
named=${2-}

fail() {
    printf '%s\n' "$@" >&2
    exit 2
}

# Identifies an installation of Python, or fails if nodes cannot run on it (see rocksdict's marker).
identify() {
    "$1" -c 'import os, sys; sys.version_info[:2] == (3, 14) or sys.exit(1)
print(os.path.realpath(sys.base_prefix), sys.version_info[:2])' 2>/dev/null
}

# Prints the path of a Python 3.14 that uv has, or downloads into build/python.
from_uv() {
    uv=$(command -v uv) || {
        uv=build/uv/bin/uv
        test -x $uv || install_uv >&2
        test -x $uv || { rm -rf build/uv; return 1; }
    }
    "$uv" python find --no-project --system 3.14+gil 2>/dev/null && return
    echo "downloading Python 3.14 with uv, into build/python" >&2
    UV_PYTHON_INSTALL_DIR=$PWD/build/python && export UV_PYTHON_INSTALL_DIR
    "$uv" python install --no-bin 3.14 >&2 && "$uv" python find --no-project --system 3.14+gil
}

install_uv() {
    echo "nodes need Python 3.14, because rocksdict has no newer build: installing uv in build/uv"
    for any in python3.15 python3 python; do
        # Outside the checkout, where .python-version would make pyenv demand 3.14.
        any=$(cd / && "$any" -c 'import ensurepip, sys; print(sys.executable)' 2>/dev/null) || continue
        "$any" -m venv build/uv && build/uv/bin/python -m pip install --quiet \
            --disable-pip-version-check --only-binary :all: --constraint constraints.txt uv
        return
    done
    echo "no Python in PATH can create a virtual environment. On Debian or Ubuntu: apt install python3-venv"
    return 1
}

# Sets `python` to the first of the arguments that nodes can run on, and `chosen` to its identity.
choose() {
    for python; do
        chosen=$(identify "$python") && return
    done
    return 1
}

if [ -n "$named" ]; then
    choose "$named" || fail "Nodes need Python 3.14, but $named is not one." \
        "Run make without PYTHON, and it finds one or gets one through uv."
elif ! choose "$venv/bin/python" .venv/bin/python python3 python3.14 python; then
    choose "$(from_uv)" || fail "Nodes need Python 3.14. None is in PATH, and uv could not provide one." \
        "Run make again once uv can reach its downloads. Or install one, such as with" \
        "'brew install python@3.14', and give PYTHON=/path/to/python if it is not in PATH."
fi

clear=
if [ -e "$venv/pyvenv.cfg" ]; then
    if [ "$(identify "$venv/bin/python")" != "$chosen" ]; then
        clear=--clear
    elif "$venv/bin/python" -c 'import pip' 2>/dev/null; then
        exit 0
    fi
fi
"$python" -c 'import ensurepip' 2>/dev/null ||
    fail "$python cannot create a virtual environment. On Debian or Ubuntu: apt install python3.14-venv"
if [ -n "$clear" ] && [ -z "$named" ]; then
    fail "The Python of $venv is unsupported or gone. To replace $venv, run make again with PYTHON=$python"
fi
echo "creating $venv with $("$python" --version)"
exec "$python" -m venv $clear "$venv"
