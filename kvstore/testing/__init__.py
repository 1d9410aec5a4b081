"""pytest fixtures for programs that use kvstore (docs/use/testing-your-code.md), in `plugin`."""
