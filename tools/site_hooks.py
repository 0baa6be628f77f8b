"""Hooks of MkDocs: long calls in tables can wrap, and a private member in the reference fails a strict build."""

import logging
import re

logger = logging.getLogger("mkdocs.hooks")


def on_page_content(html: str, **_: object) -> str:
    for name in re.findall(r'id="(pytikv[\w.]*\._\w+)"', html):
        logger.warning("the reference shows %s: add `inherited_members: false` beside `members: false`", name)
    return re.sub(r"<td>.*?</td>", lambda cell: with_line_breaks(cell[0]), html, flags=re.DOTALL)


def with_line_breaks(cell: str) -> str:
    """Let long code wrap after an opening parenthesis and before a method, but never within a name."""
    gap = re.compile(r"(?<=\()(?!\))|(?=\.\w+\()")
    return re.sub(r"<code>[^<]{24,}</code>", lambda code: gap.sub("<wbr>", code[0]), cell)
