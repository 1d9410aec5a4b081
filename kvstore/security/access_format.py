"""The JSON encoding of users and roles, in the meta group's state and in its log commands.

```
access    {"epoch": 3, "format": 1,
           "roles": [{"is_admin": false, "name": "app", "read": ["app/"], "write": ["app/"]}, …],
           "users": [{"name": "alice", "roles": ["app"],
                      "tokens": [{"hash": "…", "id": "…"}, …]}, …]}          each in order of name
command   {"access": {"epoch": 3, "gone_roles": […], "gone_users": […], "roles": […],
                      "users": […]}, "format": 1}
```

Each character of a prefix stands for one byte: "ÿ" is 255. Hashes are hexadecimal. As in
`codec/meta.py`, one value has one encoding, and a field that is not expected is an error.
"""

from typing import Final

from kvstore.codec.byteslist import CodecError
from kvstore.codec.json_fields import JsonFields, dump_json, load_json
from kvstore.errors import InvalidArgument
from kvstore.security.access import Access, AccessChange, Role, TokenHash, User

ACCESS_FORMAT: Final = 1
_CHANGE: Final = b'{"access":'
_HASH_BYTES: Final = 32


def encode_access(access: Access) -> bytes:
    """Encodes all users and roles."""
    return dump_json(
        {
            "format": ACCESS_FORMAT,
            "epoch": access.epoch,
            "roles": [_role_fields(role) for role in access.roles.values()],
            "users": [_user_fields(user) for user in access.users.values()],
        }
    )


def decode_access(data: bytes) -> Access:
    """Decodes all users and roles. Raises CodecError if `data` is malformed."""
    fields = JsonFields("access", load_json(data))
    _check_format(fields)
    epoch, roles, users = fields.number("epoch"), _roles(fields), _users(fields)
    fields.end()
    try:
        return Access(epoch, roles, users)
    except InvalidArgument as problem:
        raise CodecError(f"access: {problem}") from problem


def is_access_change(command: bytes) -> bool:
    """Returns whether a command of the meta group changes users or roles."""
    return command.startswith(_CHANGE)


def encode_access_change(change: AccessChange) -> bytes:
    """Encodes `change` as a command of the meta group."""
    roles, users = sorted(change.roles.items()), sorted(change.users.items())
    fields = {
        "epoch": change.epoch,
        "gone_roles": [name for name, role in roles if role is None],
        "gone_users": [name for name, user in users if user is None],
        "roles": [_role_fields(role) for _, role in roles if role is not None],
        "users": [_user_fields(user) for _, user in users if user is not None],
    }
    return dump_json({"format": ACCESS_FORMAT, "access": fields})


def decode_access_change(data: bytes) -> AccessChange:
    """Decodes a command that changes users or roles. Raises CodecError if it is malformed."""
    command = JsonFields("command", load_json(data))
    _check_format(command)
    fields = command.nested("access")
    command.end()
    change = AccessChange(
        fields.number("epoch"),
        {**dict.fromkeys(fields.texts("gone_roles")), **{r.name: r for r in _roles(fields)}},
        {**dict.fromkeys(fields.texts("gone_users")), **{u.name: u for u in _users(fields)}},
    )
    fields.end()
    return change


def _role_fields(role: Role) -> dict[str, object]:
    return {
        "name": role.name,
        "read": [prefix.decode("latin-1") for prefix in role.read],
        "write": [prefix.decode("latin-1") for prefix in role.write],
        "is_admin": role.is_admin,
    }


def _user_fields(user: User) -> dict[str, object]:
    tokens = [{"id": token.id, "hash": token.hash.hex()} for token in user.tokens]
    return {"name": user.name, "roles": user.roles, "tokens": tokens}


def _roles(fields: JsonFields) -> list[Role]:
    return [_role(each) for each in fields.nested_list("roles")]


def _role(fields: JsonFields) -> Role:
    name, is_admin = fields.text("name"), fields.flag("is_admin")
    read, write = _prefixes(fields, "read"), _prefixes(fields, "write")
    fields.end()
    try:
        return Role(name, read, write, is_admin)
    except InvalidArgument as problem:
        raise CodecError(f"{fields.path}: {problem}") from problem


def _users(fields: JsonFields) -> list[User]:
    return [_user(each) for each in fields.nested_list("users")]


def _user(fields: JsonFields) -> User:
    name, roles = fields.text("name"), tuple(fields.texts("roles"))
    tokens = tuple(_token(each) for each in fields.nested_list("tokens"))
    fields.end()
    try:
        return User(name, roles, tokens)
    except InvalidArgument as problem:
        raise CodecError(f"{fields.path}: {problem}") from problem


def _token(fields: JsonFields) -> TokenHash:
    token_id, hex_hash = fields.text("id"), fields.text("hash")
    fields.end()
    try:
        digest = bytes.fromhex(hex_hash)
    except ValueError:
        digest = b""
    if len(digest) != _HASH_BYTES:
        raise CodecError(f"{fields.path}.hash must be {_HASH_BYTES} bytes in hexadecimal digits")
    return TokenHash(token_id, digest)


def _prefixes(fields: JsonFields, name: str) -> tuple[bytes, ...]:
    try:
        return tuple(each.encode("latin-1") for each in fields.texts(name))
    except UnicodeEncodeError:
        raise CodecError(f"{fields.path}.{name} has a character that is not a byte") from None


def _check_format(fields: JsonFields) -> None:
    found = fields.number("format")
    if found != ACCESS_FORMAT:
        raise CodecError(f"{fields.path}.format {found} is not known here; {ACCESS_FORMAT} is")
