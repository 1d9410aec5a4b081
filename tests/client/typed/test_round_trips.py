"""`Codec.of` stores a value whole where it can, and otherwise names the field that would change."""

import json
import re
from collections import OrderedDict
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, IntEnum
from math import inf, nan
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import polars as pl
import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    PlainSerializer,
    PlainValidator,
    PrivateAttr,
    RootModel,
    computed_field,
    model_serializer,
)
from typing_extensions import TypedDict

from kvstore import Codec, InvalidArgument

T = TypeVar("T")


@dataclass
class Deposit:
    amount: int


@dataclass
class Withdrawal:
    amount: int


@dataclass
class CardDeposit(Deposit):
    card: str


@dataclass
class TaggedWithdrawal:
    amount: int
    kind: Literal["withdrawal"] = "withdrawal"


@dataclass(eq=False, frozen=True)
class WithoutEq:
    name: Annotated[str, AfterValidator(str.lower)]


class Money:
    """A class that pydantic knows only through its annotations, and that has no `==`."""

    __slots__ = ("cents",)

    def __init__(self, cents):
        self.cents = cents


class Tip(Money):
    __slots__ = ()


Euros = Annotated[Money, PlainValidator(Money), PlainSerializer(lambda each: int(each.cents))]
Tips = Annotated[Tip, PlainValidator(Tip), PlainSerializer(lambda each: int(each.cents))]
Vector = Annotated[Any, PlainValidator(np.array), PlainSerializer(lambda each: [*each.round()])]
Table = Annotated[Any, PlainValidator(pd.DataFrame), PlainSerializer(lambda df: df.to_dict("list"))]
Frame = Annotated[Any, PlainValidator(pl.DataFrame), PlainSerializer(pl.DataFrame.to_dicts)]


class Measurement(BaseModel):
    model_config = ConfigDict(ser_json_inf_nan="constants")
    values: Vector


class Account(BaseModel):
    last: Deposit | Withdrawal | None = Field(None, exclude_if=lambda each: each is None)
    limit: int = Field(0, exclude_if=lambda each: each < 0)


class Color(Enum):
    RED = "red"


class Low(IntEnum):
    ONE = 1


class High(IntEnum):
    ONE = 1


class Point(NamedTuple):
    x: int


class Box(BaseModel, Generic[T]):
    content: T


class Open(BaseModel):
    model_config = ConfigDict(extra="allow")


class Forgetful(BaseModel):
    kept: int = 0
    dropped: int = 0

    @model_serializer
    def only_kept(self):
        return {"kept": self.kept}


class Session(BaseModel):
    password: str = Field("", exclude=True)
    _cache: object = PrivateAttr(default_factory=object)

    @computed_field
    def nonce(self) -> UUID:
        return uuid4()


@dataclass
class Login:
    password: Annotated[str, Field(exclude=True)] = ""


class Form(TypedDict, total=False):
    password: Annotated[str, Field(exclude=True)]


class Product(BaseModel):
    sku: str = Field("", alias="id")
    id: str = Field("", alias="_id")


@dataclass
class Order:
    item: str
    status: str = field(default="new", init=False)
    id: UUID | None = field(default=None, init=False)
    history: list[str] = field(default_factory=list, init=False)

    def __post_init__(self):
        self.id = uuid4()
        self.history.append("created")


@dataclass
class Invoice:
    net: int
    gross: int = field(init=False)

    def __post_init__(self):
        self.gross = 2 * self.net


def discounted(invoice):
    invoice.gross -= 1
    return invoice


def read_back(kind, value):
    codec = Codec.of(kind)
    return codec.decoded("key", codec.encoded("value", value))


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (list[Deposit | Withdrawal], [Deposit(5), Withdrawal(3)], "`[1]` is a Withdrawal, but"),
        (Deposit, CardDeposit(5, "1234"), "the value is a CardDeposit, but"),
        (Box[WithoutEq], Box(content=WithoutEq("Ada")), "`content.name` is 'Ada' (str), but"),
        (set[WithoutEq], {WithoutEq("Ada")}, "the value is"),
        (dict[str, Any], {"at": datetime(2027, 1, 2)}, "`['at']` is datetime"),
        (dict[int | str, int], {1: 2}, "`[1]` is 2 (int), but would read back as missing"),
        (list[float], [2**53 + 1], "`[0]` is 9007199254740993"),
        (list[str | Color], [Color.RED], "would read back as 'red'"),
        (list[Low | High], [High.ONE], "(High), but"),
        (list[Euros], [Money(1.5)], "`[0].cents` is 1.5"),
        (list[Tips], [Tip(1.5)], "`[0].cents` is 1.5"),
        (Measurement, Measurement(values=[1.5, nan]), "`values` is array"),
        (Account, Account(last=Withdrawal(3)), "`last` is a Withdrawal, but"),
        (Open, Open(pair=(1, 2)), "`['pair']` is (1, 2)"),
        (Invoice, discounted(Invoice(5)), "stored only if it has a default"),
        (Forgetful, Forgetful(dropped=1), "`dropped` is 1"),
    ],
)
def test_a_value_that_would_read_back_differently_is_refused(kind, value, message):
    with pytest.raises(InvalidArgument, match=re.escape(message)):
        Codec.of(kind).encoded("value", value)


REPEATED_HOUR = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.mark.parametrize(
    ("kind", "value", "stored"),
    [
        (WithoutEq, WithoutEq("ada"), {"name": "ada"}),
        (set[WithoutEq], {WithoutEq("b"), WithoutEq("a")}, [{"name": "a"}, {"name": "b"}]),
        (list[Euros], [Money(5)], [5]),
        (list[float], [1], [1.0]),
        (list[Annotated[Color, PlainSerializer(str)]], ["red"], ["red"]),
        (list[datetime], [REPEATED_HOUR], ["2026-10-25T02:30:00+01:00"]),
        (list[float | None], [inf], [None]),
        (Deposit | TaggedWithdrawal, TaggedWithdrawal(3), {"amount": 3, "kind": "withdrawal"}),
        (Box[int], Box(content=1), {"content": 1}),
        (Invoice, Invoice(5), {"net": 5}),
        (Point, (1,), [1]),
        (dict[str, int], OrderedDict(a=1), {"a": 1}),
        (Session, Session(password="swordfish"), {}),
        (Account, Account(limit=-1), {}),
        (Table, pd.DataFrame({"a": [1, 2]}, dtype="int32"), {"a": [1, 2]}),
        (Frame, pl.DataFrame({"a": [1, 2]}), [{"a": 1}, {"a": 2}]),
        (Login, Login("swordfish"), {}),
        (Form, {"password": "swordfish"}, {}),
    ],
)
def test_a_value_that_keeps_its_meaning_is_stored(kind, value, stored):
    assert json.loads(Codec.of(kind).encoded("value", value)) == stored


def test_fields_without_init_are_stored_whole():
    new, paid = Order("tea"), Order("milk")
    paid.status = "paid"
    paid.history.append("paid")
    assert read_back(Box[list[Order]], Box(content=[new, paid])).content == [new, paid]


def test_the_private_cache_of_a_dataclass_is_neither_compared_nor_restored():
    @dataclass
    class Route:
        name: str
        _distances: dict = field(default_factory=dict, init=False, compare=False)

    route = Route("north")
    route._distances[1] = 7
    assert vars(read_back(Route, route)) == {"name": "north", "_distances": {}}


@pytest.mark.filterwarnings("error")
def test_a_deprecated_field_is_stored_without_a_warning():
    class Post(BaseModel):
        tags: set[str] = Field(deprecated=True)

    assert Codec.of(Post).encode(Post(tags={"b", "a"})) == b'{"tags":["a","b"]}'


def test_an_array_may_contain_nan():
    read = read_back(Measurement, Measurement(values=[1.0, nan]))
    np.testing.assert_array_equal(read.values, [1.0, nan])


def test_an_alias_may_be_the_name_of_another_field():
    product = Product(id="tea-1", _id="65ab")
    assert read_back(Product, product) == product


def test_json_that_another_program_has_stored_with_aliases_still_reads():
    product = Codec.of(Product).decode(b'{"id": "tea-1", "_id": "65ab"}')
    assert (product.sku, product.id) == ("tea-1", "65ab")


def test_sets_are_sorted_and_dicts_keep_their_order():
    kind = RootModel[dict[str, set[int] | set[frozenset[str]]]]
    value = kind({"z": {10, 9, -1}, "a": {frozenset("dc"), frozenset("ba")}})
    assert Codec.of(kind).encode(value) == b'{"z":[-1,9,10],"a":[["a","b"],["c","d"]]}'
