"""Runs kvstore on Windows under Wine, and on ARM64 under qemu. See install.sh."""
