"""Asks `origin_of_commands` for a command. `main` stands in for the program `kvstore` in a shell.

A request is one byte with the command's standard streams, and then its words, variables, folder and
umask, and whether it is detached. The response is the process id and later the exit code, each on a
line. This module starts for every command, so it imports only what is built in.
"""

import _signal
import _socket
import marshal
import os
import sys

KVSTORE = [sys.executable, "-P", "-m", "kvstore"]
_NETWORK = "/proc/thread-self/ns/net"
_READ_AT_STARTUP = ("PYTHONPATH", "PYTHONWARNINGS", "PYTHONHASHSEED", "PYTHON_", "LD_", "COVERAGE")
_SIGNALS = (_signal.SIGINT, _signal.SIGTERM, _signal.SIGHUP, _signal.SIGQUIT)


def inherited_state(variables):
    """Returns what tests change, and what a fork cannot take over from its caller."""
    import resource  # conftest.py imports this module on Windows too

    startup = {name: text for name, text in variables.items() if name.startswith(_READ_AT_STARTUP)}
    network = os.readlink(_NETWORK) if os.path.islink(_NETWORK) else None
    return startup, network, os.geteuid(), resource.getrlimit(resource.RLIMIT_NOFILE)


def request(address, words, variables, streams, *, is_detached=False):
    """Returns the connection to the command's supervisor. Closing it kills the command, unless that
    is detached."""
    connection = _socket.socket(_socket.AF_UNIX)
    connection.connect(address)
    descriptors = b"".join(each.to_bytes(4, sys.byteorder) for each in streams)
    connection.sendmsg([b"?"], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, descriptors)])
    os.umask(umask := os.umask(0o022))
    connection.sendall(marshal.dumps((words, dict(variables), os.getcwd(), umask, is_detached)))
    return connection


def read_number(connection):
    line = b""
    while (byte := connection.recv(1)) not in (b"\n", b""):
        line += byte
    return int(line)


def run_kvstore(words):
    """Runs `kvstore` in this fork, and exits as Python does, but without freeing every object. That
    would copy all inherited memory, and cost more than most commands."""
    import atexit
    import runpy
    import threading

    sys.argv[1:] = words
    try:
        runpy.run_module("kvstore", run_name="__main__", alter_sys=True)
    except SystemExit as ending:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(ending.code)


def main(address, state):
    """Runs this process's command line in a fork, passes signals on, and ends as the fork does."""
    words = sys.argv[1:]
    needs_this_process = any(map(os.isatty, range(3))) or any("/fd/" in each for each in words)
    if needs_this_process or state != inherited_state(os.environ):
        os.execv(sys.executable, [*KVSTORE, *words])
    _signal.pthread_sigmask(_signal.SIG_BLOCK, _SIGNALS)
    connection = request(address, words, os.environ, range(3))
    command = read_number(connection)
    for number in _SIGNALS:
        _signal.signal(number, lambda number, _frame: os.kill(command, number))
    _signal.pthread_sigmask(_signal.SIG_UNBLOCK, _SIGNALS)
    os.closerange(0, 2)  # or a pipe would outlive the command's end of it
    code = read_number(connection)
    os._exit(code if code >= 0 else 128 - code)  # as a shell reports a signal
