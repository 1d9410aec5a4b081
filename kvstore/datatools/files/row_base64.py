"""The notation {"base64": "…"} for the cells of CSV and TSV that cannot be plain text."""

import re
from base64 import b64encode
from typing import Final

from kvstore.codec.text import from_json
from kvstore.datatools.files.row_json import dump_json, parse_json
from kvstore.datatools.files.row_layout import BASE64_PREFIX, FileLayout, RowMapper

_CELL: Final = re.compile(re.escape(BASE64_PREFIX) + r'\s*+"[^"]*+"\s*+\}\s*+')


def encoded_cell(text: str, *, is_bare_tsv: bool) -> str:
    """Returns `text`, or its notation if it needs one. `is_bare_tsv` means TSV without a header."""
    if not _needs_base64(text, is_bare_tsv=is_bare_tsv):
        return text
    return dump_json({"base64": b64encode(text.encode()).decode()})


def decoded_cell(cell: str, layout: FileLayout, mapper: RowMapper) -> object:
    """Returns the field that `cell` stands for.

    Unless the value is in the column of that name, only what an export would write is decoded.
    """
    if not _CELL.fullmatch(cell):
        return cell
    try:
        field = parse_json(cell)
        if mapper.value_field == "value":
            return field
        text = from_json(field, "the cell").decode()
    except UnicodeDecodeError:
        return field
    except ValueError:
        return cell
    return text if _needs_base64(text, is_bare_tsv=not layout.header) else cell


def _needs_base64(text: str, *, is_bare_tsv: bool) -> bool:
    """Few programs accept a NUL in a cell, and an import would decode text that looks like the
    notation. In TSV without a header, an import would refuse a cell whose lines look like rows."""
    if "\0" in text or text.startswith(BASE64_PREFIX):
        return True
    return is_bare_tsv and "\t" in text and ("\n" in text or "\r" in text)
