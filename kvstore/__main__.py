"""`python -m kvstore` is the kvstore command."""

from __future__ import annotations

from kvstore.cli.main import run_process

if __name__ == "__main__":
    run_process()
