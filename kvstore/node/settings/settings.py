"""The settings of one node. settings_fields.py lists them."""

from __future__ import annotations

from typing import Self

from pydantic import model_validator

from kvstore.node.settings.settings_fields import SettingsFields
from kvstore.node.settings.settings_rules import check_consistency


class NodeSettings(SettingsFields):
    """The immutable settings of a node, validated individually and against each other."""

    @model_validator(mode="after")
    def _check_consistency(self) -> Self:
        check_consistency(self)
        return self
