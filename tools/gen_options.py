"""Generate the other places where an option stands from its one declaration, a field of a dataclass.

These are the TypedDicts that show keywords to editors and type checkers, and the lists in the docstrings of
`with_options`.
"""

import ast
import re
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from gen_twins import Source

# Pairs of a field's type and the types that its check converts to it, which a keyword may have too.
ACCEPTED = (
    (r"^Sla$", "Mapping[str, float]"),
    (r"^Labels$", "LabelsLike"),
    (r"^Addresses$", "Mapping[str, str] | Sequence[tuple[str, str]] | str"),
    (r"^tuple\[(\w+), \.\.\.\]$", r"\1 | Sequence[\1]"),
    (r"^(TLS|policies\.RetryPolicy) \| None$", r"\1 | Mapping[str, Any] | None"),
    (r"^(policies\.BulkheadPolicy) \| None$", r"\1 | Mapping[str, Any] | bool | int | None"),
    (r"^(policies\.RetryBudgetPolicy) \| None$", r"\1 | Mapping[str, Any] | bool | float | None"),
    (r"^(policies\.\w+Policy) \| None$", r"\1 | Mapping[str, Any] | bool | None"),
)

CLIENT_TYPES = '''\
# `make generate` writes this file from settings/client_config.py:ClientConfig. Do not edit it.
"""The keyword options of clients, for type checkers and editors. `ClientConfig` describes and checks each option."""

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypedDict

from pytikv.calls.interceptors import Interceptor
from pytikv.rt.tls import TLS
from pytikv.settings import policies
from pytikv.settings.client_config import DefaultDiskFull, DefaultIsolation, Priority, ReplicaRead

LabelsLike = Mapping[str, str] | Sequence[tuple[str, str]]

class ViewOptions(TypedDict, total=False):
    """Keywords of `with_options` of every client, besides its named arguments."""

{view}
class RawViewOptions(ViewOptions, total=False):
    """Keywords of `RawClient.with_options`, besides its named arguments."""

{raw_view}
class ConnectOptions(TypedDict, total=False):
    """Keywords of `connect`: the fields of `ClientConfig`, and `config`, the path of a TOML file with options."""

    config: str | os.PathLike[str]
{connect}'''

TRANSACTION_TYPES = '''\
# `make generate` writes this file from client/txn/options.py. Do not edit it.
"""The keyword options of transactions and snapshots, for type checkers and editors.

`TxnOptions` and `ReadOptions` describe and check each option.
"""

from collections.abc import Callable
from typing import TypedDict

from pytikv.client.txn.options import AssertionLevel, DiskFull, Isolation, TxnIsolation
from pytikv.settings.client_config import Priority, ReplicaRead

class SnapshotOptions(TypedDict, total=False):
    """Keywords of `snapshot`: the fields of `ReadOptions`."""

{snapshot}
class TransactionOptions(TypedDict, total=False):
    """Keywords of `begin` and `run` besides `pessimistic`: the fields of `TxnOptions`."""

{transaction}'''


class Option(NamedTuple):
    name: str
    annotation: str
    view: str
    """The clients whose `with_options` may change the option: "all", "raw", or "" for none."""


def files(package: Path) -> Iterator[tuple[Path, str]]:
    """Yield each file that repeats options, with its new text."""
    raw_client, txn_client = package / "client/raw/client.py", package / "client/txn/client.py"
    client = options_of(package / "settings/client_config.py", "ClientConfig")
    view = further_options(txn_client, "AsyncTransactionClient", [one for one in client if one.view == "all"])
    raw_view = further_options(raw_client, "AsyncRawClient", [one for one in client if one.view])
    yield txn_client, with_list(txn_client, view)
    yield raw_client, with_list(raw_client, raw_view)

    only_raw = [option for option in raw_view if option not in view]
    text = CLIENT_TYPES.format(view=keywords(view), raw_view=keywords(only_raw), connect=keywords(client))
    yield package / "client/option_types.py", text

    snapshot = options_of(package / "client/txn/options.py", "ReadOptions")
    transaction = [
        one for one in options_of(package / "client/txn/options.py", "TxnOptions") if one.name != "pessimistic"
    ]
    text = TRANSACTION_TYPES.format(snapshot=keywords(snapshot), transaction=keywords(transaction))
    yield package / "client/txn/option_types.py", text


def options_of(path: Path, name: str) -> list[Option]:
    """Return the public fields of a dataclass."""
    members = Source(path.read_text(encoding="utf-8"), name).node.body
    options = [option_of(node) for node in members if isinstance(node, ast.AnnAssign)]
    return [option for option in options if not option.name.startswith("_")]


def option_of(field: ast.AnnAssign) -> Option:
    annotation = ast.unparse(field.annotation)
    for pattern, accepted in ACCEPTED:
        annotation = re.sub(pattern, accepted, annotation)
    views = [node.value for node in ast.walk(field) if isinstance(node, ast.keyword) and node.arg == "view"]
    return Option(ast.unparse(field.target), annotation, ast.literal_eval(views[0]) if views else "")


def further_options(path: Path, client: str, options: list[Option]) -> list[Option]:
    """Return the options that `with_options` does not name as arguments. Each accepts None, which keeps its value."""
    members = Source(path.read_text(encoding="utf-8"), client).node.body
    (method,) = (node for node in members if isinstance(node, ast.FunctionDef) and node.name == "with_options")
    named = {argument.arg for argument in method.args.kwonlyargs}
    further = [option for option in options if option.name not in named]
    return [option._replace(annotation=option.annotation.removesuffix(" | None") + " | None") for option in further]


def keywords(options: Iterable[Option]) -> str:
    return "".join(f"    {option.name}: {option.annotation}\n" for option in options)


def with_list(path: Path, options: Iterable[Option]) -> str:
    """Return the text of a module with a new sentence "Further options: ...", which is a paragraph of its own."""
    sentence = f"Further options: {', '.join(option.name for option in options)}."
    lines = textwrap.fill(sentence, 120, initial_indent=" " * 8, subsequent_indent=" " * 8)
    return re.sub(r" +Further options: [^.]*\.", lines, path.read_text(encoding="utf-8"))
