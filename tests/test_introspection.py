"""Annotations are evaluated lazily, so a wrong name in one shows only when somebody asks."""

import inspect
import pydoc

import pytest

import kvstore
import kvstore.local

PUBLIC = {name: package for package in (kvstore.local, kvstore) for name in package.__all__}


@pytest.mark.parametrize("name", sorted(PUBLIC))
def test_signature_and_help_work_on_a_public_name_and_its_methods(name):
    value = getattr(PUBLIC[name], name)
    for function in (value, *dict(inspect.getmembers(value, inspect.isfunction)).values()):
        if inspect.isfunction(function):
            assert str(inspect.signature(function)).startswith("(")
    if inspect.isclass(value):
        assert name in pydoc.render_doc(value)
