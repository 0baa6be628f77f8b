"""Write the batches of an export as Parquet files. Memory is limited to one row group for each open file."""

import contextlib
import hashlib
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final

import pyarrow as pa
from pyarrow import parquet

from pytikv.model.formats.arrow.batches import BatchFormat, BatchPages
from pytikv.model.formats.conversion.record_converter import RecordConverter
from pytikv.model.formats.conversion.round_trip import RoundTripCheck
from pytikv.model.formats.conversion.typed_cells import typed_reader
from pytikv.model.formats.conversion.written import Written
from pytikv.model.formats.sources.arrow_input import arrow_values
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.rows.by_key import Reader, Rows

_GROUP_BYTES: Final = 16 << 20


class ParquetFileWriter:
    """Writes the rows of one table as Parquet. Implements `transfer.export.export_steps.FileWriter`."""

    suffix = "parquet"

    def __init__(self, rows: Rows[Any], types: Mapping[str, Any] | None) -> None:
        self._format = BatchFormat(rows, None, types)
        self._schema = self._format.schema
        self._read = typed_reader(RecordConverter(rows.records), self._schema.names, {}, has_null_texts=False).one
        self._read_back = RoundTripCheck(rows.records, rows.schema.key_fields, "parquet")
        self.identity = f"parquet {hashlib.sha256(repr(list(self._schema)).encode()).hexdigest()[:16]}"

    async def write(self, txn: Reader, plan: QueryPlan, out: BinaryIO, goes_on: Callable[[int], bool]) -> Written:
        """Write the rows of `plan` as a complete Parquet file, until they end or `goes_on` returns False."""
        pages = BatchPages(txn, self._format, plan, Query(), self._check)
        with self._writing(out) as add:
            while (batch := await pages.next_batch()) is not None:
                add(batch)
                if not goes_on(batch.num_rows):
                    return Written(pages.last_key)
        return Written(None)

    def _check(self, records: Sequence[Any], batch: Any) -> None:
        records = self._read_back.sample(list(records))
        cells = zip(*(arrow_values(array[: len(records)]) for array in batch.columns), strict=True)
        self._read_back.check(records, cells, self._read)

    def join(self, parts: Sequence[Path], out: BinaryIO) -> None:
        """Merge the Parquet files `parts` into one file."""
        if len(parts) == 1:
            with parts[0].open("rb") as only:
                shutil.copyfileobj(only, out, 1 << 20)
            return
        with self._writing(out) as add:
            for part in parts:
                with part.open("rb") as raw:
                    file = parquet.ParquetFile(raw, pre_buffer=False, page_checksum_verification=True)
                    for group in range(file.num_row_groups):
                        for batch in file.read_row_group(group, use_threads=False).cast(self._schema).to_batches():
                            add(batch)

    @contextlib.contextmanager
    def _writing(self, out: BinaryIO) -> Iterator[Callable[[Any], None]]:
        """Yield a function that takes batches and gathers them into row groups."""
        waiting: list[Any] = []
        size = 0

        def add(batch: Any) -> None:
            nonlocal size
            waiting.append(batch)
            size += batch.nbytes
            if size >= _GROUP_BYTES:
                flush()
                size = 0

        def flush() -> None:
            if waiting:
                writer.write_table(pa.Table.from_batches(waiting, self._schema))
                waiting.clear()

        with parquet.ParquetWriter(out, self._schema, compression="zstd", write_page_checksum=True) as writer:
            yield add
            flush()
