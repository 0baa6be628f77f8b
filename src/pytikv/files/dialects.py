r"""Decide whether text files are plain CSV or database dumps, and in which dialect. No I/O.

The decision follows from the user's options and from the `DumpEvidence` of the files. A dump can look like CSV whose
values contain backslashes, so files count as dumps only in these cases:

* They have tabs and an unquoted `\N`. If they also have quoted cells, the user must decide.
* They look like the output of `INTO OUTFILE` with quotes, and either are not valid CSV, or have `\N`, an escaped line
  break and no header.

Other files keep their backslashes. If these could be escapes, a note tells the user which options to pass.
"""

import dataclasses
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import Note
from pytikv.files.dump_evidence import NULL, DumpEvidence


class Dialect(NamedTuple):
    """The separator, quoting, escapes and null marker of a database dump.

    If `null` is None, the default null markers of CSV apply. `is_null_assumed` says that `null` is only the format's
    default, which neither an option nor a cell has confirmed.
    """

    delimiter: str
    has_quotes: bool
    has_escapes: bool
    null: str | None
    is_null_assumed: bool = False


DUMP: Final = Dialect("\t", has_quotes=False, has_escapes=True, null=NULL)
_AS_OUTFILE: Final = "; if it is CSV with escapes, pass format='csv' and pass escapes='backslash'"
_AS_IT_IS: Final = "to keep the backslashes, pass escapes='none'"


@dataclasses.dataclass(frozen=True)
class DialectOptions:
    """The user's options that affect the dialect. An option that is None is detected. Raises InvalidArgument."""

    format: str | None = None
    delimiter: str | None = None
    escapes: str | None = None
    null: str | None = None
    has_header: bool = True

    def __post_init__(self) -> None:
        if self.escapes not in (None, "backslash", "none"):
            raise InvalidArgument(f"escapes must be 'backslash' or 'none', not {self.escapes!r}")
        if self.delimiter and len(self.delimiter) != 1:
            raise InvalidArgument(f"delimiter must be one character, not {self.delimiter!r}")

    @property
    def is_complete(self) -> bool:
        """Whether the options determine the dialect, so that the files need not be scanned."""
        return self.format == "dump" or self.escapes == "none"


def choose_dialect(files: Sequence[DumpEvidence], given: DialectOptions, note: Note) -> Dialect | None:
    """Return the common dialect of files that have the same separator, or None for plain CSV.

    Raises InvalidArgument if the files are ambiguous, so that the user must pass an option.
    """
    if given.format == "dump":
        return _named_dump(given.delimiter or "\t", given)
    if given.escapes == "none":
        return None
    if given.escapes == "backslash":
        return _with_escapes(files, given)
    if found := _detected(files, given, note):
        return found
    if doubt := ambiguity_note(files, given):
        note(doubt)
    return None


def common_dialect(files: Sequence[DumpEvidence], given: DialectOptions) -> Dialect | None:
    """Return the dialect that files with one separator would have if the same database had written them all, or None.

    No file is read in that dialect. A load only stops if it would give a file other values than its own.
    Raises InvalidArgument.
    """
    if given.escapes:
        return choose_dialect(files, given, lambda _: None)
    dumps = [file for file in files if _certain_dialect([file], given)]
    if not dumps:
        return None
    return _certain_dialect(files, given) or _certain_dialect(dumps[:1], given)


def refuse_text_dump(stream: DumpEvidence, given: DialectOptions) -> None:
    """Raise InvalidArgument if a stream looks like a tab-separated dump.

    A file with these lines would be converted. A stream cannot be, because its earlier lines were read as CSV.
    """
    if _fit_tabs([stream]) and not stream.quoted and _certain_dialect([stream], given):
        raise InvalidArgument(
            rf"line {stream.null} has \N, like the text dump of a database, but dumps are not detected in a stream: "
            f"pass format='dump'; {_AS_IT_IS}"
        )


def advice_for(dialect: Dialect | None) -> str:
    """Return advice for an error message: the options that force all files to be read in `dialect`."""
    if dialect is None:
        return "pass escapes='none'"
    if not dialect.has_quotes:
        return "pass format='dump'"
    null = r" and pass null='\N'" if dialect.null == NULL else ""
    return f"pass format='csv' and pass escapes='backslash'{null}"


def _certain_dialect(files: Sequence[DumpEvidence], given: DialectOptions) -> Dialect | None:
    """Return the dialect if the files are certainly dumps, or None if they are CSV or ambiguous."""
    try:
        return _detected(files, given, lambda _: None)
    except InvalidArgument:
        return None


def _first(files: Sequence[DumpEvidence], line_of: Callable[[DumpEvidence], int]) -> str:
    """Return "line N of FILE" for the first file in which `line_of` finds a line, or an empty string."""
    return next((file.place(line_of(file)) for file in files if line_of(file)), "")


def _named_dump(delimiter: str, given: DialectOptions) -> Dialect:
    null = NULL if given.null is None else given.null
    return Dialect(delimiter, False, given.escapes != "none", null, is_null_assumed=given.null is None)


def _with_escapes(files: Sequence[DumpEvidence], given: DialectOptions) -> Dialect:
    delimiter, quoted = files[0].delimiter, _first(files, lambda file: file.quoted or file.opened)
    if given.format != "csv":
        if quoted and (delimiter == "\t" or any(file.bare_escape for file in files)):
            raise InvalidArgument(
                f"{quoted} has a cell in quotes: pass format='csv' if they enclose its text, or else pass format='dump'"
            )
        if delimiter == "\t":
            return _named_dump(delimiter, given)
    return _outfile(files, given)


def _outfile(files: Sequence[DumpEvidence], given: DialectOptions) -> Dialect:
    null = given.null
    if null is None and any(file.null for file in files):
        null = NULL
    return Dialect(files[0].delimiter, True, True, null)


def _fit_outfile(files: Sequence[DumpEvidence]) -> bool:
    return not any(file.foreign or file.unlike_outfile for file in files)


def _fit_tabs(files: Sequence[DumpEvidence]) -> bool:
    is_excluded = any(file.foreign or file.escaped_quote or file.has_quoted_header for file in files)
    return files[0].delimiter == "\t" and not is_excluded


def _detected(files: Sequence[DumpEvidence], given: DialectOptions, note: Note) -> Dialect | None:
    has_null = given.null in (None, NULL) and any(file.null for file in files)
    if _fit_tabs(files):
        return _text_dump(files, given, note) if has_null else None
    if not _fit_outfile(files):
        return None
    if any(file.escaped_quote and not file.is_csv for file in files):
        return _outfile(files, given)
    # With quotes, `INTO OUTFILE` encloses every string, so it writes no escape outside of quotes.
    is_enclosed = not any(file.bare_escape for file in files)
    if has_null and is_enclosed and not given.has_header and any("\n" in file.escaped for file in files):
        note(f"backslashes are read as escapes, as INTO OUTFILE writes them: {_AS_IT_IS}")
        return _outfile(files, given)
    return None


def _text_dump(files: Sequence[DumpEvidence], given: DialectOptions, note: Note) -> Dialect | None:
    quoted = _first(files, lambda file: file.quoted)
    if not quoted:
        note(r"the file is read as the text dump of a database: \N is null, and \t, \n and \\ are unescaped")
        if _fit_outfile(files) and (opened := _first(files, lambda file: file.opened)):
            note(f"the quote in {opened} is read as text{_AS_OUTFILE}")
        return DUMP
    name = next(file.name for file in files if file.null) or "the file"
    both = rf"{name} has \N, like the text dump of a database, but {quoted} has a cell in quotes, like CSV"
    if given.delimiter is None:
        raise InvalidArgument(f"{both}: pass delimiter='tab' if it is CSV, or else pass format='dump'")
    note(f"{both}: it is read as CSV; if it is a dump, pass format='dump'{_AS_OUTFILE if _fit_outfile(files) else ''}")
    return None


def ambiguity_note(files: Sequence[DumpEvidence], given: DialectOptions, *, is_stream: bool = False) -> str | None:
    """Return a warning if files that are read as plain CSV might be dumps, and would then have other values."""
    if any(file.foreign for file in files):
        return None
    has_null = given.null in (None, NULL) and any(file.null for file in files)
    if _fit_tabs(files) and has_null and not is_stream:
        # `_text_dump` has already warned about this case.
        return None
    if place := _first(files, lambda file: _first_dump_like_line(file, given)):
        advice = _advice_for_dump(files, given)
        doubt = f"{place} is read as CSV, without unescaping"
        return f"{doubt}: if this is the text dump of a database, {advice}; {_AS_IT_IS}"
    if _fit_outfile(files) and (place := _first(files, lambda file: file.escape)):
        return f"{place} is read without unescaping: if INTO OUTFILE wrote it, pass escapes='backslash'; {_AS_IT_IS}"
    if has_null and given.null is None and (place := _first(files, lambda file: file.empty)):
        return (
            rf"both \N and the empty cell in {place} are read as null: if that cell means an empty string, pass "
            r"null='\N'"
        )
    return None


def _first_dump_like_line(file: DumpEvidence, given: DialectOptions) -> int:
    """Return the number of the first line that suggests a dump without quotes, or 0."""
    if _fit_tabs([file]):
        # Quoted cells are normal in CSV. They are suspicious only if the user has passed a dump's null marker.
        if given.null in (NULL, "NULL") and file.quoted:
            return file.quoted
        return file.bare_escape or (file.null if given.null in (None, NULL) else 0)
    # Dumps seldom use another separator than tab, so a path such as `C:\temp` below a header needs no warning.
    is_likely = not given.has_header or not file.escaped.isdisjoint("\\n\n" + file.delimiter)
    return file.bare_escape if is_likely and not file.escaped_quote and not file.has_quoted_header else 0


def _advice_for_dump(files: Sequence[DumpEvidence], given: DialectOptions) -> str:
    advice = "pass format='dump'"
    if files[0].delimiter != "\t":
        advice += f" and pass delimiter={files[0].delimiter!r}"
    if given.null is None and any(file.null_word for file in files) and not any(file.null for file in files):
        advice += ", and for mysql -B also pass null='NULL'"
    return advice
