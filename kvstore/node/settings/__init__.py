"""The settings of a node, from flags, variables and files."""
