#!/bin/sh
# Makes sure that a virtual environment exists: tools/create_venv.sh VENV [PYTHON].
# Without PYTHON, it takes the first supported interpreter, and never replaces an environment.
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

if [ -n "$named" ]; then
    set -- "$named"
    problem="$named is not one"
else
    set -- "$venv/bin/python" .venv/bin/python python3 python3.14 python
    problem="none is in PATH"
fi
for python; do
    chosen=$(identify "$python") && break
done || fail "kvstore needs Python 3.14, but $problem." \
    "Install one with 'uv python install 3.14' or 'brew install python@3.14'." \
    "Then run make again, with PYTHON=/path/to/python if it is not in PATH."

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
