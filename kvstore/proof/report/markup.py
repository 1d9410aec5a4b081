"""HTML and SVG as text: escaped elements, tables, and readable numbers."""

import html
import re
from collections.abc import Iterable, Sequence
from typing import Final

from kvstore.proof.judge.judgement import Verdict

_NOT_IN_XML: Final = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


_TEXT_MAX: Final = 300
_VERDICTS: Final = frozenset(verdict.value for verdict in Verdict)


def escaped(text: object) -> str:
    """Escapes `text` for content and attributes. Characters invalid in XML become U+FFFD."""
    return html.escape(_NOT_IN_XML.sub("\ufffd", str(text)))


def tag(name: str, *content: str, **attributes: object) -> str:
    """Returns an HTML or SVG element. `content` is markup, so text must be `escaped` first.

    Attributes are escaped here. In their names, underscores become hyphens and a trailing
    underscore is dropped. Attributes that are None are omitted, and floats are rounded to a tenth.
    """
    parts = [name]
    for key, value in attributes.items():
        if value is not None:
            shown = f"{value:.1f}".removesuffix(".0") if isinstance(value, float) else value
            parts.append(f'{key.rstrip("_").replace("_", "-")}="{escaped(shown)}"')
    opened = " ".join(parts)
    return f"<{opened}>{''.join(content)}</{name}>" if content else f"<{opened}/>"


def tag_with_tooltip(name: str, title: str, *content: str, **attributes: object) -> str:
    """Returns an element with `title` as its tooltip."""
    return tag(name, tag("title", escaped(title)), *content, **attributes)


def table(
    columns: Sequence[str],
    rows: Iterable[Sequence[str]],
    *,
    class_: str | None = None,
    last_row_class: str | None = None,
) -> str:
    """Returns an HTML table. Columns whose names begin with # hold numbers.

    Cells that hold a verdict are coloured. `last_row_class` is the CSS class of the last row.
    """
    numbers = [name.startswith("#") for name in columns]
    head = [
        tag("th", escaped(name.lstrip("#")), class_="number" if is_number else None, scope="col")
        for name, is_number in zip(columns, numbers, strict=True)
    ]
    all_rows = list(rows)
    body = []
    for index, row in enumerate(all_rows):
        cells = [
            tag("td", escaped(cell), class_="number" if is_number else _cell_class(cell, class_))
            for cell, is_number in zip(row, numbers, strict=True)
        ]
        body.append(
            tag("tr", *cells, class_=last_row_class if index == len(all_rows) - 1 else None)
        )
    return tag(
        "div",
        tag("table", tag("thead", tag("tr", *head)), tag("tbody", *body)),
        class_="wide",
    )


def _cell_class(cell: str, class_: str | None) -> str | None:
    return cell if class_ is None and cell in _VERDICTS else class_


def truncate(text: str, length_max: int = _TEXT_MAX) -> str:
    """Truncates `text` to at most `length_max` characters."""
    return text if len(text) <= length_max else text[: length_max - 1] + "…"


def format_duration(seconds: float) -> str:
    """Formats a duration, such as "45 s" or "3 min 20 s"."""
    if seconds < 120:
        return f"{seconds:.0f} s"
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 120:
        return f"{minutes} min {rest} s" if rest else f"{minutes} min"
    return f"{minutes // 60} h {minutes % 60} min"


def format_ms(value: float | None) -> str:
    """Formats milliseconds, switching to seconds from 1,000 on."""
    if value is None:
        return "unknown"
    return f"{value / 1000:.2f} s" if value >= 1000 else f"{value:.3g} ms"


def format_seconds(value_ms: float | None) -> str:
    """Formats milliseconds as seconds, such as "0.75 s"."""
    return "unknown" if value_ms is None else f"{value_ms / 1000:.2f} s"


def svg_text(
    x: float, y: float, text: str, *, size: int = 12, anchor: str = "start", colour: str = "#222"
) -> str:
    """Returns a label for a drawing that has no style sheet."""
    return tag("text", escaped(text), x=x, y=y, font_size=size, text_anchor=anchor, fill=colour)


def svg_line(points: Iterable[tuple[float, float]], colour: str, width: float = 1.5) -> str:
    """Returns a line through `points` for a drawing that has no style sheet."""
    text = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return tag("polyline", points=text, fill="none", stroke=colour, stroke_width=width)
