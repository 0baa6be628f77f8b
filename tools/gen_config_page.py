"""Generate docs/reference/config.md from the dataclasses of the options, so that it can be read without the site."""

import dataclasses
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Literal, get_args, get_origin, get_type_hints

import pytikv
from pytikv.introspection.docstrings import field_docstrings
from pytikv.settings.explain import GROUPS, first_sentence
from pytikv.settings.strictness import Hazard

HEAD = """\
<!-- `make generate` writes this page from the fields of the classes that it names. Do not edit it. -->
# Configuration

[Connect and configure](../howto/connect.md) explains where options can be given. `pytikv config show` prints those of a
client with their present values. Names may have dashes instead of underscores, and times may have units, as in
`rpc-timeout=5s`. In a TOML file, an option with fields is a table, such as `[tls]` or `[retry.kinds.tikvServerBusy]`.
"""

STRICT_CHECKS = """\
## Checks that `strict` controls

These checks raise errors by default. With `strict=False`, they give warnings, and the call continues. Every other check
that finds a wrong result always raises. A few Python warnings do not depend on `strict`, because the call does what
this manual says: a query may read a whole partial index, a condition counts as false for a value of another class, a
codec will refuse some values of a field, a retry repeats an inner transaction, or something was not closed.
One more reports what pytikv cannot judge: `run` gets an option and a function with `**keywords`.

| check | a correct program that triggers it |
|---|---|
"""

SUMMARIZED = ("ClientConfig", "TxnOptions", "ReadOptions")
"""Of these classes the page has the first sentence of each option, and the whole text only of the most used."""

OBVIOUS = ("", "a string", "true or false", "labels", "addresses", "a callable that returns the user token")
"""Allowed values that the meaning of an option already implies."""

SECTIONS = {
    "Clients": ("ClientConfig", "Keywords of `connect`, parameters of the URL and keys of the TOML file"),
    "Transactions": ("TxnOptions", "Keywords of `begin` and `run`"),
    "Snapshots": ("ReadOptions", "Keywords of `snapshot`"),
    "Circuit breaker": ("BreakerPolicy", "Fields of the option `breaker`"),
    "Bulkhead": ("BulkheadPolicy", "Fields of the option `bulkhead`"),
    "Adaptive limit": ("LimitPolicy", "Fields of the option `adaptive_limit`"),
    "Retries": ("RetryPolicy", "Fields of the option `retry`"),
    "Waits of one kind": ("KindPolicy", "Fields of each entry in `retry.kinds`"),
    "Retry budget": ("RetryBudgetPolicy", "Fields of the option `retry_budget`"),
}


def files(package: Path) -> Iterator[tuple[Path, str]]:
    """Yield the page with its new text. The options are imported, so a copy of the package has no page."""
    if package.resolve() == Path(pytikv.__file__).resolve().parent:
        sections = [section(title, name, use) for title, (name, use) in SECTIONS.items()]
        yield package.parent.parent / "docs" / "reference" / "config.md", "\n".join([HEAD, *sections, strict_checks()])


def strict_checks() -> str:
    return STRICT_CHECKS + "".join(f"| {hazard.finding} | {hazard.correct_use} |\n" for hazard in Hazard)


def section(title: str, name: str, use: str) -> str:
    rows = rows_of(name)
    head = f"## {title}\n\n{use}. In Python: `pytikv.{name}`."
    if name in SUMMARIZED:
        head += f" [Its reference](api-options.md#pytikv.{name}) has the details of each option."
    if name == "ReadOptions":
        shared = [option for option, text in rows_of("TxnOptions").items() if rows.get(option) == text]
        head += f"\n\nAs in [transactions](#transactions): {', '.join(f'`{option}`' for option in shared)}."
        rows = {option: text for option, text in rows.items() if option not in shared}
    if name != "ClientConfig":
        return f"{head}\n\n{table(rows.values())}"
    groups = [f"### {group}\n\n{table(map(rows.pop, names.split()))}" for group, names in GROUPS.items()]
    assert not rows, f"add {', '.join(rows)} to GROUPS in settings/explain.py"
    return "\n".join([head, "", *groups])


def table(rows: Iterable[str]) -> str:
    return "\n".join(["| option | default | meaning |", "|---|---|---|", *rows, ""])


def rows_of(name: str) -> dict[str, str]:
    """Return the table row of each option of a class."""
    cls = getattr(pytikv, name)
    texts, hints = field_docstrings(cls), get_type_hints(cls)
    return {one.name: row(name, one, texts[one.name], hints[one.name]) for one in dataclasses.fields(cls) if one.init}


def row(owner: str, option: dataclasses.Field[Any], meaning: str, hint: Any) -> str:
    default = option.default_factory() if callable(option.default_factory) else option.default
    allowed = getattr(option.metadata["check"], "allowed", "") or choices(hint)
    if owner in SUMMARIZED and option.name not in GROUPS["Most used"].split():
        meaning = first_sentence(meaning)
    if "In text `" in meaning:  # the meaning has its own example
        allowed = re.sub(r",? such as .*", "", allowed)
    if allowed not in OBVIOUS:
        meaning += f" {shortened(allowed)}"
    cells = [f"`{option.name}`", f"`{default!r}`", meaning.replace("``", "`")]
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"


def shortened(allowed: str) -> str:
    """Return the allowed values as a sentence. Of a number, the meaning and the default already tell the kind."""
    ranged = re.fullmatch(r"(?:a number|a number of (?:milli)?seconds|an integer) between (\S+) and (\S+)", allowed)
    if ranged:
        return f"Range: {ranged[1]}–{ranged[2]}."
    # Each policy has a section that lists its fields.
    allowed = re.sub(r"(pytikv\.\w+Policy)\(.*\)", r"a `\1`", allowed.removeprefix("one of "))
    return f"Allowed: {allowed}."


def choices(hint: Any) -> str:
    """Return the values of a `Literal`, also of an optional one."""
    values = [value for one in (hint, *get_args(hint)) if get_origin(one) is Literal for value in get_args(one)]
    return f"one of {', '.join(map(repr, values))}" if values else ""
