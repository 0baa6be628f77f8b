"""`import` and `export`: copy rows between files and the store."""

import contextlib
import dataclasses
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal

import typer

from pytikv.files.csv_writer import BY_NAME, delimiter_for
from pytikv.files.database_dumps import as_plain_csv
from pytikv.files.dialects import DialectOptions
from pytikv.files.formats import WORKBOOKS, input_format
from pytikv.files.opening import check_encoding
from pytikv.files.raw_export import Checkpoint, dump, pair_writer
from pytikv.files.raw_import import Loader, LoadOptions, LoadReport, put_once
from pytikv.files.readers import BadRow, PairOptions, Row, Source, guess_format, open_source, read_rows, sheet_rows
from pytikv.files.row_digest import RowDigest
from pytikv.files.template import ENCODINGS
from pytikv.files.workbooks import Sheet, read_sheet
from pytikv.settings.kinds import FOR_TTL
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import FAILED, INTERRUPTED, USAGE, Failure, fail, for_commands
from pytikv.tools.cli.file_options import FORMAT, CsvFlags, InputFlags, delimiter_of, print_loaded, tell_of_formulas
from pytikv.tools.cli.options import DEFAULT_URL, EncodingOption, JsonOption, UrlOption, command
from pytikv.tools.cli.pairs import has_ttl, note_transactional_data, scan_selected, timed
from pytikv.tools.cli.session import raw_client

OnBad = Literal["stop", "skip"]
EncodingsOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME",
        description="Format of keys and values (text, escaped, hex or base64), or character encoding of the file, "
        "such as cp1252. Repeat it to give both. Default: UTF-8, with escaped for files written by export.",
    ),
]


_FileArgument = Annotated[
    str,
    typer.Argument(
        description="File (.xlsx, .xlsb, .xls, .ods; .csv, .tsv, .json, .jsonl, also .gz or .zip). "
        "- reads standard input."
    ),
]
_KeyOption = Annotated[
    str,
    typer.Option(metavar="SPEC", description="Column of the key, or a template: 'flight/{carrier}/{flight:04}'."),
]


@command(
    "pytikv import airports.csv --key 'airport/{icao}' --value-json",
    "pytikv import flights.csv.zip --key 'flight/{carrier}/{flight:04}' --value-json --resume state",
    "zcat dump.jsonl.gz | pytikv import - --format jsonl --url embedded:///var/lib/app",
)
def import_(
    file: _FileArgument,
    key: _KeyOption = "key",
    value: Annotated[str, typer.Option(metavar="SPEC", description="Column of the value, or a template.")] = "value",
    value_json: Annotated[
        bool, typer.Option("--value-json", description="Store the whole row as a JSON object.")
    ] = False,
    format_: Annotated[Literal["csv", "dump", "jsonl", "xlsx", "xls", "ods", "xlsb"] | None, FORMAT] = None,
    null: Annotated[
        str | None, typer.Option(description="The text that means null in CSV. Default: \\N in a dump.")
    ] = None,
    reading: InputFlags = InputFlags(),
    encoding: EncodingsOption = None,
    keep_last: Annotated[
        bool, typer.Option("--keep-last", description="Of the rows with one key, keep the last.")
    ] = False,
    on_bad: Annotated[OnBad, typer.Option(description="After a bad row: stop, or report and skip it.")] = "stop",
    max_bad: Annotated[int, typer.Option(ge=0, description="Maximum number of bad rows with --on-bad skip.")] = 1000,
    skip: Annotated[
        int, typer.Option(metavar="ROWS", ge=0, description="Number of rows to skip, to resume an interrupted import.")
    ] = 0,
    jobs: Annotated[int, typer.Option(ge=1, le=64, description="Number of batches at once.")] = 4,
    batch_rows: Annotated[int, typer.Option(ge=1, le=100_000, description="Rows in a batch.")] = 1000,
    no_expiry: Annotated[
        bool, typer.Option("--no-expiry", description="Ignore the column key_expires, so that no key expires.")
    ] = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Write the rows of a CSV or JSON file or a workbook into the store.

    After Ctrl-C, the command prints how to resume. If the response to a batch is lost, the command adds the keys that
    are missing, and stops with exit code 4 if a key has another value.
    """
    sheet, resume = reading.sheet, reading.resume
    written, charset = _encodings(encoding or [])
    source = PairOptions(
        format=_import_format(file, format_, sheet),
        key=key,
        value=value,
        whole_row=value_json,
        encoding=written,
        delimiter=delimiter_of(reading.delimiter) if reading.delimiter else None,
        columns=reading.column_names(),
        with_expiry=not no_expiry,
        spreadsheet=reading.spreadsheet,
    )
    place = os.path.abspath(file) if sheet is None else f"sheet {sheet!r} of {os.path.abspath(file)}"
    checkpoint = Checkpoint(resume, place, file=file) if resume else None
    if checkpoint is not None and skip == 0:
        skip = checkpoint.load()
    options = LoadOptions(
        batch_rows=batch_rows,
        jobs=jobs,
        skip=skip,
        stop_on_bad_row=on_bad == "stop",
        max_bad=max_bad,
        keep_last=keep_last,
    )
    if source.format in WORKBOOKS:
        found = read_sheet(file, source.format, source.wanted(), output.note, sheet=sheet, columns=source.columns)
        rows = sheet_rows(found, source, output.note)
        report = _load(file, rows, found, options, url, checkpoint)
    else:
        given = DialectOptions(format_, source.delimiter, reading.escapes, null, has_header=not source.columns)
        keep_bytes = written == "text" and charset is None
        with contextlib.closing(open_source(file, charset, keep_bytes=keep_bytes)) as opened:
            report = _load(file, _rows(opened, source, given), opened, options, url, checkpoint)
    _finish(report, checkpoint, as_json=as_json)


def _import_format(file: str, given: str | None, sheet: str | None) -> str:
    found = input_format(file, given, output.note)
    if found == "parquet":
        raise Failure(f"{file} is a Parquet file", advice="load it into a table with `pytikv table load`", code=USAGE)
    if sheet is not None and found not in WORKBOOKS:
        raise Failure(f"{file} is not a workbook, so it has no sheet {sheet!r}", code=USAGE)
    return found


def _encodings(names: list[str]) -> tuple[str | None, str | None]:
    """Return the format of keys and values, and the character encoding of the file. None means the default."""
    formats = {name for name in names if name in ENCODINGS}
    charsets = {check_encoding(name) for name in names if name not in ENCODINGS}
    if len(formats) > 1 or len(charsets) > 1:
        raise Failure("--encoding takes at most one format of values and one character encoding", code=USAGE)
    return next(iter(formats), None), next(iter(charsets), None)


def _load(
    file: str,
    rows: Iterator[Row | BadRow],
    origin: Source | Sheet,
    options: LoadOptions,
    url: str,
    checkpoint: Checkpoint | None,
) -> LoadReport:
    name = f"import {Path(file).name}"
    digest = RowDigest(None if checkpoint is None else checkpoint.digest)
    if checkpoint is not None:
        rows = digest.of_rows(rows, _content)
    with (
        raw_client(url) as client,
        output.task(name, known=bool(origin.size_bytes), total=origin.size_bytes) as update,
    ):
        if checkpoint is not None:
            checkpoint.bind(
                f"{client.cluster_id}/{client.config.keyspace or 'DEFAULT'}/{client.config.cf or 'default'}"
            )

        def progress(report: LoadReport) -> None:
            update(completed=origin.position(), detail=f"{report.rows:,} rows")
            save(report)

        def save(report: LoadReport, *, now: bool = False) -> None:
            # A run that ends among the skipped rows leaves the progress as it was.
            if checkpoint is not None and report.acknowledged >= options.skip:
                checkpoint.save(report.acknowledged, digest.at(report.acknowledged), now=now)

        report = Loader(partial(put_once, client), options, progress=progress).run(rows)
    if not report.complete:
        save(report, now=True)
    elif checkpoint is not None:
        checkpoint.remove()
    return report


def _content(row: Row | BadRow) -> bytes:
    assert isinstance(row, Row)
    return b"%d %d %b%b" % (row.expires, len(row.key), row.key, row.value)


def _rows(opened: Source, source: PairOptions, given: DialectOptions) -> Iterator[Row | BadRow]:
    is_exported = (source.key, source.value) == ("key", "value") and source.encoding != "text"

    def note(text: str) -> None:
        output.note(for_commands(text))

    if source.format == "dump" or (source.format == "csv" and (given.escapes or not is_exported)):
        opened = as_plain_csv(opened, given, note)
    if given.null is not None:
        opened.null = given.null
    if opened.delimiter is not None:
        # The escapes of a dump replace those of an export.
        source = dataclasses.replace(source, format="csv", encoding=source.encoding or "text")
    return read_rows(opened, source, note)


def _finish(report: LoadReport, checkpoint: Checkpoint | None, *, as_json: bool) -> None:
    """Print the result and exit with the right code."""
    if as_json:
        output.print_json(_record(report))
    else:
        _describe(report, resumable=checkpoint is not None)
    if FOR_TTL in str(report.error):
        output.note("the file has keys that expire: add --no-expiry to store them without expiry")
    if report.error is not None:
        raise typer.Exit(fail(report.error, as_json=as_json))
    if not report.complete:
        raise typer.Exit(INTERRUPTED if report.interrupted else FAILED)


def _record(report: LoadReport) -> dict[str, Any]:
    return {
        "rows": report.rows,
        "payload_bytes": report.payload_bytes,
        "skipped": report.skipped,
        "expired": report.expired,
        "duplicates": report.duplicates.count,
        "bad": [{"line": row.line, "reason": row.reason} for row in report.bad],
        "acknowledged": report.acknowledged,
        "complete": report.complete,
        "interrupted": report.interrupted,
        "seconds": round(report.seconds, 3),
        "rows_per_second": round(report.rows_per_second),
    }


def _describe(report: LoadReport, *, resumable: bool) -> None:
    if report.duplicates.count:
        output.note(report.duplicates.note)
    if report.expired:
        output.note(
            f"{output.amount(report.expired, 'row')} left out: the time in key_expires has passed (see --no-expiry)"
        )
    bad = [f"line {row.line}: {row.reason}" for row in report.bad]
    print_loaded(report.rows, report.seconds, report.rows_per_second, report.skipped, bad)
    if not report.complete:
        why = "interrupted" if report.interrupted else "stopped"
        how = "run the same command again" if resumable else f"run it again with --skip {report.acknowledged}"
        output.note(f"{why}: rows up to {report.acknowledged:,} are safely written; to resume, {how}")


@command("pytikv export airports.jsonl --prefix airport/", "pytikv export all.csv.gz")
def export(
    file: Annotated[
        str, typer.Argument(description="File (.csv, .jsonl, also .gz or .zip). - writes standard output.")
    ],
    prefix: Annotated[str, typer.Option(metavar="PREFIX", description="Prefix of the keys (escaped).")] = "",
    start: Annotated[str, typer.Option(metavar="KEY", description="First key (escaped).", show_default=False)] = "",
    end: Annotated[
        str, typer.Option(metavar="KEY", description="End of the range (escaped, exclusive).", show_default=False)
    ] = "",
    limit: Annotated[int, typer.Option(ge=0, description="Maximum number of pairs. 0: all.")] = 0,
    format_: Annotated[Literal["csv", "jsonl"] | None, FORMAT] = None,
    encoding: EncodingOption = "escaped",
    writing: CsvFlags = CsvFlags(),
    no_expiry: Annotated[
        bool,
        typer.Option(
            "--no-expiry", description="Leave out the expiry times, which take a request or two for each key."
        ),
    ] = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Write the raw pairs of the store into a file. The file appears only when it is complete.

    The column key_expires has the Unix time at which a key expires. The file has no transactional data; `pytikv backup`
    saves everything.
    """
    if prefix and (start or end):
        raise Failure("use either --prefix, or --start and --end", code=USAGE)
    form = format_ or ("csv" if file == "-" else guess_format(file))
    separator = delimiter_for(file, BY_NAME) if writing.delimiter is None else delimiter_of(writing.delimiter)
    csv = pair_writer(separator, encoding, spreadsheet=writing.spreadsheet)
    with raw_client(url, reads=True) as client, output.task(f"export {Path(file).name}") as update:
        pairs = scan_selected(client, prefix, start, end, limit=limit or None)
        with_expiry = not no_expiry and has_ttl(client)
        count = dump(
            timed(client, pairs) if with_expiry else pairs,
            file,
            with_expiry=with_expiry,
            format=form,
            encoding=encoding,
            csv=csv,
            progress=lambda count: update(detail=f"{count:,} pairs"),
        )
        note_transactional_data(client, prefix, start, end)
    tell_of_formulas(csv.formulas, writing)
    if as_json and file != "-":
        output.print_json({"pairs": count, "file": file})
    else:
        output.note(f"{output.amount(count, 'pair')} written to {'standard output' if file == '-' else file}")
