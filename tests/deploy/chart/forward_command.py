"""Stands for helm and kubectl in a shell: sends the command to the socket in RELEASE_SOCKET."""

import json
import os
import socket
import sys

if __name__ == "__main__":
    words = sys.argv[1:]
    reads_input = words[-1] == "-" or words[-1].endswith("/dev/stdin")
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(f"\0{os.environ['RELEASE_SOCKET']}")
        request = [words, sys.stdin.read() if reads_input else ""]
        connection.sendall(json.dumps(request).encode() + b"\n")
        output, error = json.load(connection.makefile())
    print(output, end="")
    sys.exit(error)
