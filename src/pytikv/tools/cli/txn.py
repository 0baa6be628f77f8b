r"""`txn`: run several operations in one transaction.

The arguments are operations with their keys and values, such as ``get a put b 2 delete c``. `-` reads them from
standard input, with quotes as in a shell. Keys and values are escaped (see `files.escape`). If the commit fails
because of a conflict, all operations are repeated. So results are printed after the commit, unless all are reads.

`delete-prefix` and `delete-range` stand alone, because a range may need many transactions.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from pytikv.calls.outcome import counted
from pytikv.client.arguments import prefix_end
from pytikv.errors import Outcome, TikvError
from pytikv.files.escape import escape, unescape
from pytikv.tools.cli import output
from pytikv.tools.cli.confirmation import AllOption, YesOption, confirm_deletion, keys_text, refuse_empty
from pytikv.tools.cli.failures import FAILED, UNDETERMINED, USAGE, Failure
from pytikv.tools.cli.options import check_at, command
from pytikv.tools.cli.pairs import PairFlags
from pytikv.tools.cli.session import transaction_client

if TYPE_CHECKING:
    from pytikv import Progress, Snapshot, Transaction


# Quotes work as in a shell, but a backslash escapes only a quote: the others belong to the escapes of keys and values.
_QUOTED = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*+"|\\[\\'"]""")
_WORD = re.compile(rf"""#.*|(?P<word>(?:{_QUOTED.pattern}|[^ \t\r\n'"])++)|(?P<open>['"])""")
Pair = tuple[bytes, bytes | None]


_VERBS = {
    "get": ("KEY",),
    "scan": ("PREFIX",),
    "put": ("KEY", "VALUE"),
    "insert": ("KEY", "VALUE"),
    "delete": ("KEY",),
    "lock": ("KEY",),
}
_RANGE_VERBS = {"delete-prefix": ("PREFIX",), "delete-range": ("START", "END")}
_Operation = tuple[str, list[bytes]]

OperationsArgument = Annotated[
    list[str],
    typer.Argument(
        metavar="OPERATION",
        description="get KEY, scan PREFIX, put KEY VALUE, insert KEY VALUE, delete KEY, lock KEY. "
        "- reads standard input. Alone: delete-prefix PREFIX, delete-range START END.",
    ),
]


@command(
    "pytikv txn put account_a 70 put account_b 50",
    "pytikv txn --pessimistic lock account_a put account_a 60",
    "pytikv txn get account_a scan account_ --json",
    "pytikv txn delete-prefix account_ --yes",
)
def txn(
    operations: OperationsArgument,
    pessimistic: Annotated[bool, typer.Option("--pessimistic", description="Lock keys when they are written.")] = False,
    isolation: Annotated[
        Literal["SI", "serializable"] | None,
        typer.Option(
            description="With SI, commit even if a key that was only read has changed. Default: as in the URL."
        ),
    ] = None,
    attempts: Annotated[
        int | None,
        typer.Option(ge=1, description="Maximum number of attempts. Default: until the timeout."),
    ] = None,
    at: Annotated[
        int | None,
        typer.Option(metavar="TIMESTAMP", description="Read at this timestamp, without a transaction."),
    ] = None,
    all_: AllOption = False,
    yes: YesOption = False,
    flags: PairFlags = PairFlags(),
) -> None:
    """Read and write in one transaction: all changes are applied, or none.

    Keys and values are escaped. `insert` fails if the key exists. `lock` reads a key and prevents others from changing
    it until the end. `scan` prints the pairs with a prefix ('' for all), on a terminal only the first 100. The exit
    code is 1 if a key does not exist.

    `delete-prefix` and `delete-range` ask first, and take a transaction for each 1,024 keys. An empty PREFIX, START or
    END is no limit, and needs --all.
    """
    deletes_range = operations[0] in _RANGE_VERBS
    program = [] if deletes_range else _parse(_words(operations))
    writes = any(name not in ("get", "scan") for name, _ in program)
    end: dict[str, Any]
    if at is not None and (deletes_range or writes):
        raise Failure("--at only works with get and scan", code=USAGE)
    if all_ and not deletes_range:
        raise Failure("--all only works with delete-prefix and delete-range", code=USAGE)
    check_at(at)
    options: dict[str, Any] = {"attempts": attempts, "pessimistic": pessimistic}
    if isolation is not None:
        options["isolation"] = isolation
    if deletes_range:
        start, stop = _range(operations, flags.url, yes=yes, is_open=all_)
        deleted = _delete_range(flags.url, start, stop, options)
        output.result({"deleted": deleted}, f"deleted {output.amount(deleted, 'key')}", as_json=flags.as_json)
        return
    with transaction_client(flags.url, reads=not writes) as client:
        if at is not None:
            is_complete, end = _show(_run(client.snapshot(at), program), flags), {"ts": at}
        else:
            if writes:
                pairs, last = client.run(lambda one: (list(_run(one, program)), one), **options)
                is_complete = _show(pairs, flags)
            else:
                # Reads cannot conflict, so their results need not wait in memory for a commit.
                options.pop("attempts")
                with client.begin(**options) as last:
                    is_complete = _show(_run(last, program), flags)
            end = {"start_ts": last.start_ts, "commit_ts": last.commit_ts}
    if flags.as_json:
        output.print_json(end)
    elif end.get("commit_ts") is not None:
        output.note(f"committed at {end['commit_ts']}")
    if not is_complete:
        raise typer.Exit(FAILED)


def _show(pairs: Iterable[Pair], flags: PairFlags) -> bool:
    """Print the pairs, and return True if each key exists."""
    is_complete = True
    for key, value in pairs:
        flags.show(key, value)
        is_complete &= value is not None
    return is_complete


def _range(words: list[str], url: str, *, yes: bool, is_open: bool) -> tuple[bytes, bytes]:
    """Return the range of `delete-prefix` or `delete-range`, after the user has confirmed it.

    `is_open`: the user has said that an empty or missing prefix or bound is meant.
    """
    name, *arguments = words
    if is_open and not arguments:
        arguments = [""] * len(_RANGE_VERBS[name])
    if len(arguments) != len(_RANGE_VERBS[name]):
        raise Failure(f"{name} needs {' and '.join(_RANGE_VERBS[name])}, and no other operation", code=USAGE)
    if not is_open:
        named = dict(zip(map(str.lower, _RANGE_VERBS[name]), arguments, strict=True))
        refuse_empty("add --all if you mean no limit", **named)
    start = unescape(arguments[0])
    if name == "delete-prefix":
        end, what = prefix_end(start), keys_text(arguments[0])
    else:
        end, what = unescape(arguments[1]), keys_text(None, *arguments)
    if end and start >= end:
        raise Failure("START must be below END", code=USAGE)
    if not yes:
        confirm_deletion(what, url)
    return start, end


def _delete_range(url: str, start: bytes, end: bytes, options: dict[str, Any]) -> int:
    """Delete the keys of a range, and return their number. `options` are those of `run`."""
    from pytikv.client.txn.admin.range_deletes import delete_range
    from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of

    deleted = 0

    def note(progress: Progress) -> None:
        nonlocal deleted
        deleted = progress.items

    with transaction_client(url, reads=True) as client:
        try:
            backend = backend_of(core_of(client))
            runtime_of(client).run(counted(delete_range, backend, start, end, on_progress=note, **options))
        except TikvError as error:
            if error.outcome is not Outcome.UNDETERMINED:
                raise
            advice = f"at least {deleted:,} keys are deleted; run the command again for the rest"
            raise Failure(str(error), advice=advice, code=UNDETERMINED) from error
    return deleted


def _words(arguments: list[str]) -> Iterator[str]:
    for word in arguments:
        if word != "-":
            yield word
            continue
        for number, line in enumerate(sys.stdin, 1):
            yield from _words_of_line(line, number)


def _words_of_line(line: str, number: int) -> list[str]:
    found = list(_WORD.finditer(line))
    if any(match["open"] for match in found):
        advice = "put a word that contains a quote in quotes of the other kind"
        raise Failure(f"line {number} has a quote that is not closed", advice=advice, code=USAGE)
    return [_QUOTED.sub(_unquoted, match["word"]) for match in found if match["word"]]


def _unquoted(match: re.Match[str]) -> str:
    text = match[0]
    if text[0] == "\\":
        return text if text[1] == "\\" else text[1]
    return text[1:-1] if text[0] == "'" else text[1:-1].replace('\\"', '"')


def _parse(words: Iterable[str]) -> list[_Operation]:
    program: list[_Operation] = []
    waiting = iter(words)
    for name in waiting:
        if name in _RANGE_VERBS:
            raise Failure(f"{name} must be the only operation, and cannot come from standard input", code=USAGE)
        if name not in _VERBS:
            raise Failure(f"unknown operation {name!r}: use one of {', '.join(_VERBS)}", code=USAGE)
        arguments = list(islice(waiting, len(_VERBS[name])))
        if len(arguments) < len(_VERBS[name]):
            raise Failure(f"{name} needs {' and '.join(_VERBS[name])}", code=USAGE)
        program.append((name, [unescape(argument) for argument in arguments]))
    if not program:
        raise Failure(f"specify an operation: {', '.join(_VERBS)}", code=USAGE)
    return program


def _run(txn: Any, program: list[_Operation]) -> Iterator[Pair]:
    """Run the operations in a transaction, or in a snapshot if all are reads. Yield what they read."""
    for name, (key, *value) in program:
        if name == "scan":
            yield from _scan(txn, key)
        elif name == "get":
            yield key, txn.get(key)
        elif name == "lock":
            yield key, txn.get_for_update(key)
        else:
            # The writes have the names of their methods.
            getattr(txn, name)(key, *value)


def _scan(txn: Transaction | Snapshot, prefix: bytes) -> Iterator[Pair]:
    limit = output.limit_of(None)
    # One more pair shows whether the output is complete.
    pairs = txn.scan_prefix(prefix, limit=limit + 1 if limit else None)
    yield from islice(pairs, limit or None)
    if next(pairs, None) is not None:
        output.note(f"the scan of '{escape(prefix)}' stopped after {limit} pairs; a pipe or a file gets all")
