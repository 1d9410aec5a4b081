"""`Codec.of` allows conversions, but refuses a loss and names the field."""

import json
import re
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from dataclasses import astuple, dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from functools import partial
from math import inf, nan
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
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
    SecretStr,
    computed_field,
    model_serializer,
    model_validator,
)

from kvstore import Codec, InvalidArgument
from kvstore.client.typed.differences import Comparison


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
Taxed = Annotated[Tip, PlainValidator(Tip), PlainSerializer(lambda each: 2 * each.cents)]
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


class Box[T](BaseModel):
    content: T


class Open(BaseModel):
    model_config = ConfigDict(extra="allow")


class OpenToBytes(Open):
    __pydantic_extra__: dict[str, str | bytes]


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


@dataclass
class Brief:
    dropped: int = 0

    @model_serializer
    def nothing(self):
        return {}


@dataclass(frozen=True)
class Left:
    steps: int


@dataclass(frozen=True)
class Right:
    steps: int


class Stride(NamedTuple):
    steps: int


class Part(TypedDict):
    text: str


class Message(TypedDict):
    content: str | Iterable[Part]


class Job(BaseModel, use_enum_values=True):
    color: Color = Color.RED


class Basket(BaseModel):
    prices: list[int]
    total: int = 0

    @model_validator(mode="after")
    def add_up(self):
        self.total = sum(self.prices)
        return self


def size_of(item):
    return item if isinstance(item, int) else astuple(item)[0]


Cents = Annotated[int, AfterValidator(lambda euros: 100 * euros)]
Later = Annotated[datetime, AfterValidator(lambda at: at + timedelta(hours=1))]
Days = Annotated[datetime, PlainSerializer(lambda at: at.date().isoformat())]
Lower = Annotated[str, AfterValidator(str.lower)]
Recent = Annotated[list[Left | Right | int], AfterValidator(lambda items: items[-2:])]
Sorted = Annotated[list[Left | Right | Deposit | int], AfterValidator(partial(sorted, key=size_of))]
Salted = Annotated[
    str,
    PlainSerializer(lambda text: f"{uuid4()}:{text}"),
    AfterValidator(lambda text: text.rpartition(":")[2]),
]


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
        (OpenToBytes, OpenToBytes(id=b"a"), "`['id']` is b'a' (bytes), but"),
        (Deposit, CardDeposit(5, "1234"), "the value is a CardDeposit, but"),
        (dict[int, Deposit | Withdrawal], {1: Withdrawal(3)}, "`[1]` is a Withdrawal, but"),
        (dict[str, int] | Withdrawal, Withdrawal(3), "is a Withdrawal, but would read back as {"),
        (list[dict] | list[Withdrawal], [Withdrawal(3)], "`[0]` is a Withdrawal, but"),
        (Stride | Right, Right(1), "is a Right, but would read back as Stride("),
        (set[Left | Right], {Left(1), Right(1)}, "the value is {"),
        (Box[Sequence[Left | Right]], Box(content=(Right(1),)), "`content[0]` is a Right, but"),
        (tuple[Any, Left | Right], (uuid4(), Right(1)), "`[1]` is a Right, but"),
        (Recent, [Left(1), Left(2), Right(3)], "is a Right, but"),
        (Recent, [Left(1), Left(3), Right(3)], "is a Right, but"),
        (Recent, [Left(3), Left(7), Right(3)], "is a Right, but"),
        (dict[Any, int], {1: 2, "1": 3}, "`[1]` is 2 (int), but would read back as missing"),
        (Message, {"content": "hello"}, "declare a list instead of an `Iterable`"),
        (Annotated[Iterable[Left | Right], PlainSerializer(list)], [Right(1)], "is a Right, but"),
        (Box[Iterable[Message]], Box(content=iter([{"content": "hi"}])), "not be stored again"),
        (list[Cents], [5], "after the first read, the field `[0]` is 500 (int), but"),
        (list[Later], [datetime(2027, 1, 2, tzinfo=UTC)], "2, 2, 0, tzinfo"),
        (Brief, Brief(dropped=1), "`dropped` is 1"),
        (Decimal | str, "007", "is '007' (str), but would read back as Decimal('7')"),
        (Box[datetime | str], Box(content="2020"), "`content` is '2020' (str), but"),
        (list[str | Color], [Color.RED], "would read back as 'red'"),
        (list[Low | High], [High.ONE], "(High), but"),
        (list[Taxed], [Tip(1)], "after the first read, the field `[0]` is"),
        (Account, Account(last=Withdrawal(3)), "`last` is a Withdrawal, but"),
        (Invoice, discounted(Invoice(5)), "stored only if it has a default"),
        (Forgetful, Forgetful(dropped=1), "`dropped` is 1"),
        (Box[SecretStr], Box[SecretStr](content="swordfish"), "pydantic masks its secrets"),
        (Open, Open(key=[SecretStr("swordfish")]), "pydantic masks its secrets"),
        (Sorted, [Right(2), Left(1)], "is a Right, but"),
        (Any, [1.5, nan], "ser_json_inf_nan"),
        (dict, {"amount": -inf}, "ser_json_inf_nan"),
        (list[float | None], [inf], "ser_json_inf_nan"),
        (set[float | None], {inf}, "would read back as"),
    ],
)
def test_a_value_that_would_lose_something_is_refused(kind, value, message):
    with pytest.raises(InvalidArgument, match=re.escape(message)):
        Codec.of(kind).encoded("value", value)


@pytest.mark.parametrize(
    ("kind", "value", "read"),
    [
        (dict[str, Any], {"id": UUID(int=7)}, {"id": str(UUID(int=7))}),
        (dict[str, Any], {"at": datetime(2027, 1, 2)}, {"at": "2027-01-02T00:00:00"}),
        (Any, {1: (2, {3}), "b": b"x", "c": Color.RED}, {"1": [2, [3]], "b": "x", "c": "red"}),
        (tuple[Left | Right, Any], (Left(1), Right(2)), (Left(1), {"steps": 2})),
        (Open, Open(pair=(1, 2)), Open(pair=[1, 2])),
        (Box[Sequence[str]], Box(content=()), Box[Sequence[str]](content=[])),
        (Days, datetime(2027, 1, 2, 3), datetime(2027, 1, 2)),
        (UUID | str, str(UUID(int=7)), UUID(int=7)),
        (Job, Job(), Job(color="red")),
        (Basket, Basket.model_construct(prices=[1, 2]), Basket(prices=[1, 2])),
        (dict[Lower, int], {"A": 1, "b": 2}, {"a": 1, "b": 2}),
        (set[Lower], {"Tea", "tea"}, {"tea"}),
        (Recent, [1, Left(1), 2], [Left(1), 2]),
        (list[float], [2**53 + 1], [2.0**53]),
        (tuple[str, Any], ("**********", UUID(int=7)), ("**********", str(UUID(int=7)))),
        (Sorted, [Left(2), Deposit(1), 3], [Deposit(1), Left(2), 3]),
        (Annotated[str | None, AfterValidator(lambda text: text or None)], "", None),
        (set[Lower | int], {"Tea", "tea", 1}, {"tea", 1}),
        (tuple[Salted, Any], ("1234", ()), ("1234", [])),
    ],
)
def test_a_conversion_is_allowed_and_its_result_is_stored_unchanged(kind, value, read):
    assert read_back(kind, value) == read
    assert read_back(kind, read) == read


MODELS = [(Left, Deposit)[number % 2](number * 7919 % 1000) for number in range(1000)]
IDS = [str(UUID(int=number * 7919)) for number in range(1000)]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Annotated[list[Left | Deposit], AfterValidator(lambda items: items[-999:])], MODELS),
        (Sorted, MODELS),
        (Annotated[Sorted, AfterValidator(lambda items: items[:900])], MODELS),
        (set[UUID | str], set(IDS)),
        (set[UUID | str], {*IDS[:500], *map(UUID, IDS[250:]), "tea"}),
        (set[tuple[UUID | str, Lower]], {(each, "Tea") for each in IDS}),
        (set[Lower], {f"Tea {number}" for number in range(1000)}),
    ],
    ids=["trimmed", "sorted", "both", "ids", "merged ids", "pairs", "converted"],
)
def test_a_reordered_collection_is_compared_in_linear_time(monkeypatch, kind, value):
    compared, loss = [], Comparison.loss
    monkeypatch.setattr(
        Comparison, "loss", lambda *args, **named: compared.append(1) or loss(*args, **named)
    )
    read_back(kind, value)
    assert len(compared) < 20 * len(value)


def test_a_set_without_equality_may_be_converted_once():
    read = read_back(set[WithoutEq], {WithoutEq("Ada"), WithoutEq("Bob"), WithoutEq("eve")})
    assert sorted(each.name for each in read) == ["ada", "bob", "eve"]


def test_an_iterator_is_stored_unless_items_were_taken_from_it():
    kind = Box[Iterable[int]]
    read = read_back(kind, read_back(kind, kind(content=[1, 2])))
    assert list(read.content) == [1, 2]
    with pytest.raises(InvalidArgument, match="already taken"):
        read_back(kind, read)


@pytest.mark.parametrize("items", [[], [1, 2], (1, 2), {1}])
def test_a_collection_may_read_back_as_an_iterator_of_its_items(items):
    assert list(read_back(Annotated[Iterable[int], PlainSerializer(list)], items)) == list(items)


REPEATED_HOUR = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.mark.parametrize(
    ("kind", "value", "stored"),
    [
        (WithoutEq, WithoutEq("ada"), {"name": "ada"}),
        (set[WithoutEq], {WithoutEq("b"), WithoutEq("a")}, [{"name": "a"}, {"name": "b"}]),
        (set[WithoutEq], {WithoutEq("Ada")}, [{"name": "Ada"}]),
        (list[Euros], [Money(5)], [5]),
        (list[Euros], [Money(1.5)], [1]),
        (Vector, np.array([1.25]), [1.0]),
        (list[float], [1], [1.0]),
        (list[Annotated[Color, PlainSerializer(str)]], ["red"], ["red"]),
        (list[datetime], [REPEATED_HOUR], ["2026-10-25T02:30:00+01:00"]),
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


@dataclass
class Shipment:
    sent_at: datetime | None = field(default=None, init=False)


@pytest.mark.parametrize("at", [REPEATED_HOUR, REPEATED_HOUR.replace(fold=0)])
def test_a_field_without_init_may_hold_a_time_in_the_repeated_hour(at):
    shipment = Shipment()
    shipment.sent_at = at
    assert read_back(Shipment, shipment).sent_at.timestamp() == at.timestamp()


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
