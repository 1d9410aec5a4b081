"""Output, messages and warnings, for the command line and the data tools."""
