"""The table of actions covers every action, and agrees with what each action does."""

from contextlib import suppress
from dataclasses import replace

import pytest

from kvstore.cluster.levels import LEVEL
from kvstore.codec.byteslist import CodecError
from kvstore.codec.change import (
    ACTIONS,
    Action,
    Mutation,
    apply_change,
    decode_change,
    encode_change,
)
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.limits import Limits
from kvstore.errors import Unavailable, ValueTooLarge
from kvstore.operations.operation import encode_mutation
from kvstore.server.service.kv.validate import _check_change, check_command
from tests.storage.model import OPERANDS, Partition, Write


@pytest.mark.parametrize("action", Action)
def test_the_row_of_an_action_agrees_with_its_effect(action):
    assert action in OPERANDS, "add its operands and its effect to tests/storage/model.py"
    change, rules = Mutation(action, OPERANDS[action][-1]), ACTIONS[action]
    (one, after_one), (two, after_two) = apply_change(change, b"1"), apply_change(change, b"2")
    assert rules.reveals_value == (one != two)
    assert rules.frees_space == (after_one is None)
    assert (rules.rewrites_value or rules.is_relative) == (after_one != after_two)


@pytest.mark.parametrize("action", Action)
def test_the_model_has_the_effect_of_the_action(action):
    """`make test` leaves out the long comparisons with the model."""
    change, model = Mutation(action, OPERANDS[action][-1]), Partition()
    model.apply(Write(b"k", Mutation(Action.PUT, b"1")))
    result, value = apply_change(change, b"1")
    assert model.apply(Write(b"k", change)) is result.status
    assert [each.value for each in model.records.values()] == ([] if value is None else [value])


def oversized(action):
    """A change whose operand ends in more bytes than a value may have."""
    return Mutation(action, OPERANDS[action][-1] + bytes(Limits().value_bytes_max + 1))


@pytest.mark.parametrize("action", Action)
def test_a_node_refuses_an_operand_that_is_larger_than_a_value(action):
    argument = encode_change(oversized(action))
    with suppress(ValueTooLarge, CodecError):
        _check_change(decode_change(argument), Limits())
        pytest.fail("check its size in _check_change of service/kv/validate.py")


@pytest.mark.parametrize("action", Action)
def test_a_client_sends_no_operand_that_is_larger_than_a_value(action):
    """The node would refuse the whole command, with the writes of other callers in it."""
    with suppress(ValueTooLarge, CodecError):  # an operand of a fixed size does not decode
        decode_change(encode_mutation(b"k", oversized(action), Limits())[1])
        pytest.fail("check its size in encode_mutation of operations/operation.py")


def test_an_action_without_a_row_does_not_decode(monkeypatch):
    monkeypatch.delitem(ACTIONS, Action.TOUCH)
    with pytest.raises(CodecError, match="action 5 is not known"):
        decode_change(encode_change(Mutation(Action.TOUCH)))


def test_an_action_waits_for_its_feature_level(monkeypatch):
    monkeypatch.setitem(ACTIONS, Action.TOUCH, replace(ACTIONS[Action.TOUCH], level=LEVEL + 1))
    touch = encode_change(Mutation(Action.TOUCH))
    command = encode_command(bytes([OperationKind.CHANGE]), [b"k"], [touch])
    check_command(command, 0, 1, Limits(level=LEVEL + 1))
    with pytest.raises(Unavailable, match="finish the upgrade"):
        check_command(command, 0, 1, Limits(level=LEVEL))
