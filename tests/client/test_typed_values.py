"""`Codec.of` stores typed values, and a value that cannot be decoded has an error of its own."""

import pickle
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from importlib.metadata import version
from typing import TypedDict
from uuid import UUID

import pytest
from pydantic import BaseModel, ConfigDict, Field, SecretStr, computed_field, field_serializer

import kvstore
from kvstore import Codec, InvalidArgument, UndecodableValue

FIELDS = {"id": UUID(int=7), "at": datetime(2027, 1, 2, tzinfo=UTC), "total": Decimal("0.10")}


class Model(BaseModel):
    id: UUID
    at: datetime
    total: Decimal


@dataclass
class Plain:
    id: UUID
    at: datetime
    total: Decimal


class Mapping(TypedDict):
    id: UUID
    at: datetime
    total: Decimal


@pytest.mark.parametrize("kind", [Model, Plain, Mapping])
async def test_a_typed_value_comes_back_as_it_was_stored(kv, kind):
    orders = kv.with_codec(Codec.of(kind))
    await orders.put("1", kind(**FIELDS))
    assert await orders.get("1") == kind(**FIELDS)
    assert await kv.get("1") == Model(**FIELDS).model_dump_json().encode()
    assert await orders.delete("1", if_value=kind(**FIELDS))


def test_aliases_and_computed_fields_survive():
    class User(BaseModel):
        model_config = ConfigDict(extra="forbid")
        name: str = Field(alias="userName")

        @computed_field
        def initial(self) -> str:
            return self.name[0]

    codec, users = Codec.of(list[User]), [User(userName="Ada")]
    assert codec.decode(codec.encode(users)) == users


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Model, FIELDS),
        (Plain, Plain(**FIELDS | {"at": "soon"})),
        (Mapping, {"id": FIELDS["id"]}),
        (float, float("nan")),
        (dict[str, SecretStr], {"password": SecretStr("swordfish")}),
    ],
)
async def test_a_value_that_could_not_be_read_back_is_not_stored(kv, kind, value):
    with pytest.raises(InvalidArgument, match="cannot be encoded") as refusal:
        await kv.with_codec(Codec.of(kind)).put("1", value)
    assert not isinstance(refusal.value, UndecodableValue)
    assert not await kv.exists("1")


def test_a_secret_is_stored_if_its_model_reveals_it():
    class Login(BaseModel):
        hint: str
        password: SecretStr

        @field_serializer("password", when_used="json")
        def reveal(self, password: SecretStr) -> str:
            return password.get_secret_value()

    codec, login = Codec.of(Login), Login(hint=10 * "*", password="swordfish")
    assert codec.decode(codec.encode(login)) == login


def test_a_type_that_pydantic_does_not_know_is_refused_at_once():
    with pytest.raises(InvalidArgument, match=r"Popen.* cannot be stored"):
        Codec.of(subprocess.Popen)


@pytest.mark.parametrize(
    "read",
    [
        lambda orders: orders.get("1"),
        lambda orders: orders.get_many(["1"]),
        lambda orders: anext(orders.scan()),
        lambda orders: orders.update("1", lambda old: old),
        lambda orders: orders.run(lambda txn: txn.get("1")),
    ],
)
async def test_an_undecodable_value_has_an_error_with_its_key(kv, read):
    await kv.put("order/1", "{}")
    with pytest.raises(UndecodableValue) as problem:
        await read(kv.prefixed("order/").with_codec(Codec.of(Model)))
    assert isinstance(problem.value, InvalidArgument)
    assert problem.value.key == pickle.loads(pickle.dumps(problem.value)).key == b"1"


def test_the_package_knows_its_version():
    assert kvstore.__version__ == version("kvstore")


def test_importing_the_client_loads_neither_pydantic_nor_the_metadata():
    program = (
        "import sys; from kvstore import Client, Codec;"
        " assert not {'pydantic', 'importlib.metadata'} & sys.modules.keys()"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)
