"""A mark for tests that cause a UsageWarning on purpose. In all other tests, it is an error."""

import pytest

ignores_usage_warnings = pytest.mark.filterwarnings("ignore::kvstore.UsageWarning")
