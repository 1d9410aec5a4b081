"""pytest fixtures for programs that use kvstore (docs/start/testing-your-code.md), in `plugin`."""
