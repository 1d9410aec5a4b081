"""Tests on a real Docker engine. `compose_check.sh` prepares the engine, and runs them."""
