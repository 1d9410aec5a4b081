"""pytest fixtures for programs that use kvstore (docs/testing-your-code.md), in `plugin`."""
