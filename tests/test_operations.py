"""Each place that "Add an operation on a key" in extending.md names has every operation."""

import inspect
import re
from dataclasses import fields
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

import kvstore
from kvstore.cli.commands import COMMANDS, HELP_SECTIONS, parser_of
from kvstore.cli.keys.writes import command_name
from kvstore.cluster.levels import LEVEL
from kvstore.codec.change import Action
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.operations import operation
from kvstore.operations.operation import WRITE_TYPES, Write, method_name, result_name
from kvstore.proof.judge.call import Feature, KeyAccess
from kvstore.proof.workloads.mixed import writes
from kvstore.server.service.rpc.handlers import KV
from tests.process.keys import test_views
from tests.process.security import test_permission_matrix

ROOT = Path(__file__).parents[1]
BOUNDS = {"min", "max"}
"""Only BoundedIncrementRequest has these, because an older node would ignore them."""
each_write = pytest.mark.parametrize("kind", WRITE_TYPES)


def arguments_of(kind):
    return {each.name for each in fields(kind)}


def has_line(path, pattern):
    return re.search(pattern, (ROOT / path).read_text(), re.MULTILINE) is not None


def test_every_write_is_in_the_union():
    classes = {
        each for name, each in vars(operation).items() if name[0] != "_" and inspect.isclass(each)
    }
    declared = {each for each in classes if issubclass(each, Write)} - {Write}
    assert declared == set(WRITE_TYPES), "add it to `Operation` in operations/operation.py"


def test_a_name_of_two_words_is_spelled_as_each_interface_needs():
    kind = type("SetMax", (), {})
    assert (method_name(kind), command_name(kind)) == ("set_max", "set-max")


@each_write
def test_the_class_is_public(kind):
    assert getattr(kvstore, kind.__name__, None) is kind, "export it in kvstore/__init__.py"
    is_typed = has_line("kvstore/__init__.py", rf"^ +(from .* import .*)?\b{kind.__name__}\b")
    assert is_typed, "import it for type checkers in kvstore/__init__.py"


@each_write
def test_the_client_has_a_method_with_the_same_arguments(kind):
    name = method_name(kind)
    assert hasattr(kvstore.AsyncClient, name), f"add {name} to client/async_client.py"
    method = getattr(kvstore.AsyncClient, name)
    needed = arguments_of(kind) | {"fence", "receipts", "timeout_s"}
    assert needed <= inspect.signature(method).parameters.keys()
    assert f'self._usage.write("{name}", key' in inspect.getsource(method), "check the usage first"
    assert hasattr(kvstore.Client, name), "run `make docs`"


@each_write
def test_transactions_have_a_method(kind):
    name = method_name(kind)
    assert hasattr(kvstore.AsyncTransaction, name), f"add {name} to txn/transaction_writes.py"


@each_write
def test_the_rpc_has_the_same_arguments_and_result(kind):
    assert kind.__name__ in KV.methods_by_name, "add the RPC to kv.proto, and run `make proto`"
    rpc = KV.methods_by_name[kind.__name__]
    assert rpc.input_type.name == f"{kind.__name__}Request"
    assert rpc.output_type.name == f"{kind.__name__}Response"
    named = {"ttl" if each.name == "ttl_ms" else each.name for each in rpc.input_type.fields}
    assert named == (arguments_of(kind) - BOUNDS) | {"fence"}
    assert {result_name(kind), "receipt"} <= set(rpc.output_type.fields_by_name)


def test_the_rpc_of_a_bounded_increment_adds_only_the_bounds():
    plain, bounded = pb.IncrementRequest.DESCRIPTOR, pb.BoundedIncrementRequest.DESCRIPTOR
    assert set(bounded.fields_by_name) == set(plain.fields_by_name) | BOUNDS


@each_write
@pytest.mark.parametrize("message", [pb.Operation, pb.OperationResult])
def test_the_transaction_rpc_carries_the_operation(kind, message):
    name = method_name(kind)
    assert name in message.DESCRIPTOR.fields_by_name, f"add {name} to this message in kv.proto"


@each_write
def test_there_is_a_command(kind):
    name = command_name(kind)
    assert name in COMMANDS, f"add {name} to COMMANDS in cli/commands.py"
    assert name in " ".join(HELP_SECTIONS.values()).split(), f"add {name} to HELP_SECTIONS"
    assert parser_of(name).get_default("operation") is kind
    is_documented = re.search(rf'JSON: .*"{result_name(kind)}"', parser_of(name).format_help())
    assert is_documented, f"end the help of {name} with the fields of its JSON"


@each_write
def test_the_slow_tests_have_a_case(kind):
    """`make test` does not run them, so it would not learn of the omission from them."""
    assert method_name(kind) in test_views.WRITES, "add a row to WRITES in test_views.py"
    assert kind.__name__ in test_permission_matrix.KEYS, "add a row in test_permission_matrix.py"


@each_write
def test_the_mixed_workload_draws_the_operation(kind):
    actor = Mock(features=set(Feature), random=Random(1), **{"shared.feature_level": LEVEL})
    drawn = {writes.draw_action(actor) for _ in range(200)}
    made = {type(writes.operation_of(KeyAccess(action, b"k", b"1"))) for action in drawn}
    assert kind in made, "add it to draw_action and operation_of in proof/workloads/mixed/writes.py"


@each_write
def test_the_changelog_names_the_operation(kind):
    names = f"{method_name(kind)}|{command_name(kind)}"
    pages, mention = ("CHANGELOG.md", "docs/operate/earlier-releases.md"), rf"`[^`\n]*\b({names})\b"
    assert any(has_line(page, mention) for page in pages), "add a line to CHANGELOG.md"


@pytest.mark.parametrize("action", Action)
def test_the_format_describes_the_action(action):
    row = rf"^\| {action.value} {action.name.lower().replace('_', '.')} \|"
    assert has_line("docs/internals/format-command.md", row), "add a row to format-command.md"


def test_the_tables_of_feature_levels_reach_the_newest():
    for path in ("cluster/levels.py", "docs/operate/upgrading.md"):
        assert has_line(path, rf"^\| {LEVEL} +\|"), f"add level {LEVEL} to the table in {path}"
