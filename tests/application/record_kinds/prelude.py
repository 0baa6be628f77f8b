"""The functions that generated programs call. A printed reproduction imports them too."""

import contextlib
import functools
import json
import pathlib
import sys
import tempfile
import types
import uuid
import weakref
from collections.abc import Mapping, MutableSequence
from unittest import mock

import typer.main
from google.protobuf import json_format, message_factory
from google.protobuf.message import Message
from typer.testing import CliRunner

import pytikv
from pytikv.client.watch import feed
from pytikv.embedded import feeds
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.server.feed.hub import FeedSettings
from tests.application.record_kinds.fields import COLORS
from tests.support.command_line import app_for

COLOR_NUMBERS = types.SimpleNamespace(**COLORS)
_MOST_PAGES = 50
_TABLES_MODULE = "tables_of_the_seed"
_urls = weakref.WeakKeyDictionary()
_command_of = functools.cache(typer.main.get_command)


class CommandFailed(Exception):
    """A command has printed an error and ended with an exit code."""


# --- values -----------------------------------------------------------------------------------------------------------


def class_beside(row, name):
    return message_factory.GetMessageClass(row.DESCRIPTOR.file.pool.FindMessageTypeByName(name))


def holder_for(row):
    """Return `held` for protobuf, which puts a plain value into a well-known type."""

    def held(name, value, nanos=0):
        holder = class_beside(row, f"google.protobuf.{name}")()
        if name == "Timestamp":
            holder.FromDatetime(value)
            holder.nanos += nanos
        elif name == "Duration":
            holder.FromTimedelta(value)
        elif name in ("Struct", "Value"):
            json_format.ParseDict(value, holder)
        else:
            holder.value = value
        return holder

    return held


def returning_dicts(held):
    """Return `held` for a protobuf table without its class, where a message is a dict of its fields."""

    def as_dicts(value):
        if isinstance(value, Message):
            return {field.name: as_dicts(one) for field, one in value.ListFields()}
        if isinstance(value, Mapping):
            return {key: as_dicts(value[key]) for key in value}
        return list(map(as_dicts, value)) if isinstance(value, MutableSequence) else value

    return lambda *arguments, **options: as_dicts(held(*arguments, **options))


def not_held(name, value, nanos=0):
    return value


def dict_maker(defaults):
    return lambda **values: defaults | values


# --- calls ------------------------------------------------------------------------------------------------------------


def new_database():
    """Connect to an empty store that commands can reach too."""
    url = f"embedded://:memory:{uuid.uuid4().hex}"
    db = pytikv.connect(url)
    _urls[db] = url
    return db


@contextlib.contextmanager
def quick_watches():
    """Let a watch learn within milliseconds that no further change has been committed."""
    settings = FeedSettings(min_ts_interval_s=0.002)
    with mock.patch.object(feeds, "SETTINGS", settings), mock.patch.object(feed, "TICK_S", 0.002):
        yield


def reflected(db):
    return Table.reflect(db, "row")


def ignore(result):
    return None


def is_sound(db, table):
    return table.check(db).is_sound


def every_page(db, query):
    results, cursor = [], None
    for _ in range(_MOST_PAGES):
        page, cursor = query.page(db, cursor)
        results += page
        if cursor is None:
            return results
    raise AssertionError("the pages have no end")


def watched(db, table, write):
    """Return the changes that a watch of `table` reports for `write`."""
    changes = []
    with pytikv.deadline(120), table.watch(db) as watch:
        write()
        end = db.current_timestamp()
        while watch.resume_ts < end:
            changes += filter(None, [watch.poll(0.002)])
    return [{"key": one.key, "old": one.old_record, "new": one.record} for one in changes]


class ArrowRow(dict):
    """A row of an Arrow stream, in which maps are lists of pairs and some columns have JSON."""

    def __init__(self, columns, is_protobuf):
        super().__init__({name.removesuffix(":json"): value for name, value in columns.items()})
        self.is_protobuf = is_protobuf


def arrow_rows(db, table, query):
    is_protobuf = table.description.codec == "protobuf"
    return [ArrowRow(row, is_protobuf) for row in query.arrow(db).read_all().to_pylist()]


# --- files ------------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def _path(format_):
    with tempfile.TemporaryDirectory() as folder:
        yield pathlib.Path(folder, f"rows.{format_}")


@contextlib.contextmanager
def text_file(format_, text):
    with _path(format_) as path:
        path.write_bytes(text.encode())
        yield path


@contextlib.contextmanager
def parquet_file(columns):
    import pyarrow
    import pyarrow.parquet

    def arrow_type(name):
        if name.startswith("list "):
            return pyarrow.list_(arrow_type(name.removeprefix("list ")))
        return pyarrow.timestamp("us", "UTC") if name == "Timestamp" else pyarrow.type_for_alias(name)

    with _path("parquet") as path:
        arrays = {name: pyarrow.array(values, arrow_type(type_)) for name, (type_, values) in columns.items()}
        pyarrow.parquet.write_table(pyarrow.table(arrays), path)
        yield path


def loaded(db, table, source):
    """Load dicts or a file, skip the bad rows, and return the number of the others."""
    with contextlib.nullcontext(source) if isinstance(source, list) else source as rows:
        report = load(db, table, rows, max_errors=10, reset_fields=True)
    return report.rows


def reloaded(db, table, exported, format_):
    with _path(format_) as path:
        export(db, exported, path, concurrency=1)
        table.select().allow_scan().delete(db)
        return load(db, table, path).rows


# --- commands ---------------------------------------------------------------------------------------------------------


def command(db, table, name, *words, with_class=True):
    """Run `pytikv table NAME row WORDS` in this process, and return its output."""
    module = types.ModuleType(_TABLES_MODULE)
    module.table = table
    environment = {"PYTIKV_URL": _urls[db], "PYTIKV_TABLES": f"{_TABLES_MODULE}:table" if with_class else None}
    sys.modules[_TABLES_MODULE] = module
    try:
        # Typer would build the parsers of all commands again.
        with mock.patch("typer.testing._get_command", _command_of):
            done = CliRunner().invoke(app_for("table"), ["table", name, "row", *words], env=environment)
    finally:
        del sys.modules[_TABLES_MODULE]
    if done.exception is not None and not isinstance(done.exception, SystemExit):
        raise done.exception
    if done.exit_code:
        raise CommandFailed(done.stderr.strip(), done.stdout)
    return done.stdout


def queried_by_command(db, table, condition, *, with_class):
    output = command(db, table, "query", condition, "--scan", "--field=id", "--json", with_class=with_class)
    return [str(json.loads(line)["id"]) for line in output.splitlines()]


def copied_by_commands(db, table, key, *, with_class):
    """Delete a row, and put back what `table get` has printed for it."""
    printed = command(db, table, "get", str(key), "--json", with_class=with_class)
    command(db, table, "delete", str(key), "--yes")
    command(db, table, "put", printed)


def loaded_by_command(db, table, file):
    with file as path:
        try:
            output = command(db, table, "load", str(path), "--max-errors=10", "--reset-missing-fields", "--json")
        except CommandFailed as failure:
            # Skipped rows set the exit code, but the report is printed.
            output = failure.args[1]
            if not output:
                raise
    return json.loads(output)["rows"]


def reloaded_by_commands(db, table, format_, *, with_class):
    with _path(format_) as path:
        command(db, table, "export", str(path), with_class=with_class)
        table.select().allow_scan().delete(db)
        return json.loads(command(db, table, "load", str(path), "--json"))["rows"]
