"""The OpenAPI document that the gateway serves at /openapi.json."""

from typing import Any, Final

from kvstore.gateways.http import limits
from kvstore.gateways.http.etags import ETAG_PATTERN

Json = dict[str, Any]

_STRING: Final = {"type": "string"}
_NOT_EMPTY: Final = {"type": "string", "minLength": 1}
_TTLS: Final = [{"type": "number", "exclusiveMinimum": 0}, {"type": "string", "enum": ["keep"]}]
_ETAG: Final = {"type": "string", "pattern": f"^{ETAG_PATTERN}$"}
_WITH_ETAG: Final = {"headers": {"ETag": {"required": True, "schema": _ETAG}}}
_VALUE: Final = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
_ERRORS: Final = {
    400: "The request is malformed, or breaks a limit.",
    401: "The token is missing, wrong or revoked.",
    403: "The user's roles do not allow the request, or it comes from another web site.",
    404: "The key does not exist.",
    408: "The body arrived too slowly.",
    409: "The key has a read-only prefix.",
    412: "A condition does not hold.",
    413: "The body is too large.",
    414: "The URL is too long.",
    421: "The Host header has a name that --allow-host does not list.",
    428: "A Range resumes a download without If-Match or If-Range.",
    431: "The URL and the headers are too large.",
    503: "Nothing was applied. Try again later.",
    504: "The write may have been applied, or may still be applied.",
}
_COMMON_ERRORS: Final = (400, 401, 403, 414, 421, 431)
_WRITE_ERRORS: Final = (408, 409, 412, 413, 503, 504)
_TERRAFORM: Final = (
    "Terraform's HTTP backend also sends LOCK, UNLOCK, and PUT with its lock's ?ID=."
)
_EVENTS: Final = (
    "Server-sent events: `reset`, a `put` with an Item for each present key, `synced`, and then a"
    " `put` or `delete` for each change. At each `reset`, forget all keys. A `problem` with a"
    " Problem ends the stream."
)


def openapi_document() -> Json:
    """Returns the description of all routes."""
    prefix = _parameter("prefix", "Only keys that begin with these bytes.")
    sizes = {"minimum": 1, "maximum": limits.PAGE_KEYS_MAX, "default": limits.PAGE_KEYS_DEFAULT}
    paging = [
        _parameter("match", "Only keys that match this glob, such as run/*/state.", _NOT_EMPTY),
        _parameter("limit", "The most keys in a page.", {"type": "integer", **sizes}),
        _parameter("cursor", "The cursor of the previous page."),
        _parameter("separator", "List one level, like a directory, without values.", _NOT_EMPTY),
    ]
    page = {"200": {"description": "Keys in byte order.", "content": _json("Page")}}
    events = {"200": {"description": _EVENTS, "content": {"text/event-stream": {}}}}
    applied = {"204": {"description": "All conditions held, and all writes were applied."}}
    transaction = _operation("transact", "Write keys atomically", [], applied, *_WRITE_ERRORS)
    transaction["requestBody"] = {"required": True, "content": _json("Transaction")}
    listing = _operation("listKeys", "List keys", [prefix, *paging], page, 428, 503)
    return {
        "openapi": "3.1.0",
        "info": {"title": "kvstore", "version": "1"},
        "security": [{}, {"token": []}, {"tokenAsPassword": []}],
        "paths": {
            "/v1/key": _on_key("Key", "query", "Any key, percent-encoded."),
            "/v1/kv/{key}": _on_key("Path", "path", "A key without empty, . or .. segments."),
            "/v1/kv": {"get": listing, "head": _head(listing, "headKeys", "Check a listing")},
            "/v1/watch": {"get": _operation("watch", "Follow keys", [prefix], events)},
            "/v1/txn": {"post": transaction},
        },
        "components": {
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "tokenAsPassword": {"type": "http", "scheme": "basic"},
            },
            "schemas": _schemas(),
            "responses": {
                str(status): {"description": text, "content": _json("Problem", "problem+json")}
                for status, text in _ERRORS.items()
            },
        },
    }


def _on_key(noun: str, place: str, text: str) -> Json:
    condition = {"type": "string", "pattern": rf"^(\*|{ETAG_PATTERN})$"}
    match = _parameter("If-Match", "The key's ETag, or * if it must exist.", condition, "header")
    cached = _parameter("If-None-Match", "The ETag of a cached value.", condition, "header")
    absent = _parameter("If-None-Match", "The key must not exist.", {"enum": ["*"]}, "header")
    ttl = _parameter("ttl", "Seconds until the key expires, or keep its TTL.", {"oneOf": _TTLS})
    found = {
        "200": {"description": "The value.", "content": _VALUE, **_WITH_ETAG},
        "304": {"description": "The cached value is current.", **_WITH_ETAG},
    }
    stored = {"204": {"description": "The value is stored.", **_WITH_ETAG}}
    deleted = {"204": {"description": "The key was deleted, or did not exist."}}
    put = _operation(f"put{noun}", "Write a key", [ttl, match, absent], stored, *_WRITE_ERRORS)
    get = _operation(f"get{noun}", "Read a key", [match, cached], found, 404, 412, 428, 503)
    return {
        "parameters": [{**_parameter("key", text, _NOT_EMPTY, place), "required": True}],
        "get": get,
        "head": _head(get, f"head{noun}", "Read an ETag"),
        "put": {**put, "description": _TERRAFORM, "requestBody": {"content": _VALUE}},
        "delete": _operation(f"delete{noun}", "Delete a key", [match], deleted, 409, 412, 503, 504),
    }


def _schemas() -> Json:
    data = _reference("Bytes")
    lists = {
        field: {
            "type": "array",
            "items": _reference(name),
            "maxItems": limits.TRANSACTION_ITEMS_MAX,
        }
        for field, name in (("if", "Condition"), ("put", "Put"), ("delete", "Delete"))
    }
    tests = {"etag": _ETAG, "value": data, "exists": {"type": "boolean"}}
    cursor = {"type": ["string", "null"], "description": "Null on the last page."}
    problem = {"status": {"type": "integer"}, "title": _STRING, "detail": _STRING}
    return {
        "Bytes": {
            "description": "A string for UTF-8, and an object for any other bytes.",
            "oneOf": [_STRING, _object({"base64": {"type": "string", "format": "byte"}})],
        },
        "Item": _object({"key": data}, value=data, etag=_ETAG),
        "Page": _object(
            {"items": {"type": "array", "items": _reference("Item")}, "cursor": cursor}
        ),
        "Condition": {"oneOf": [_object({"key": data, name: tests[name]}) for name in tests]},
        "Put": _object({"key": data, "value": data}, ttl={"oneOf": [*_TTLS, {"type": "null"}]}),
        "Delete": _object({"key": data}),
        "Transaction": _object({}, **lists),
        "Problem": _object({**problem, "outcome": {"enum": ["not applied", "unknown"]}}),
    }


def _operation(name: str, text: str, parameters: list[Json], results: Json, *errors: int) -> Json:
    statuses = map(str, sorted((*_COMMON_ERRORS, *errors)))
    responses = results | {status: _reference(status, "responses") for status in statuses}
    return {"operationId": name, "summary": text, "parameters": parameters, "responses": responses}


def _head(get: Json, name: str, text: str) -> Json:
    """Returns the HEAD operation that belongs to `get`. None of its responses has a body."""
    responses = {
        status: {"description": _ERRORS[int(status)]}
        if "$ref" in response
        else {field: value for field, value in response.items() if field != "content"}
        for status, response in get["responses"].items()
    }
    return get | {"operationId": name, "summary": text, "responses": responses}


def _parameter(name: str, text: str, schema: Json = _STRING, place: str = "query") -> Json:
    return {"name": name, "in": place, "description": text, "schema": schema}


def _object(required: Json, **optional: Json) -> Json:
    fields = {"properties": required | optional, "required": list(required)}
    return {"type": "object", **fields, "additionalProperties": False}


def _json(schema: str, subtype: str = "json") -> Json:
    return {f"application/{subtype}": {"schema": _reference(schema)}}


def _reference(name: str, section: str = "schemas") -> Json:
    return {"$ref": f"#/components/{section}/{name}"}
