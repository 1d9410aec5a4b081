"""The data directory of a node: its layout, identity and damage marks."""
