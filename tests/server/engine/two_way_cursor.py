"""A cursor that also moves downwards, so that tests check cursors and reverse scans against each other."""

from pytikv.server.engine.interface import Reader


class TwoWayCursor:
    """The reader's own cursor, which is placed at the key that a reverse scan finds for a move downwards."""

    def __init__(self, reader: Reader, cf: str, start_key: bytes = b"", end_key: bytes = b"") -> None:
        self._reader, self._cf, self._start_key, self._end_key = reader, cf, start_key, end_key
        self._cursor = reader.cursor(cf, start_key, end_key)
        self.key, self.value = self._cursor.key, self._cursor.value
        self._valid = False

    def valid(self) -> bool:
        return self._valid

    def seek(self, key: bytes) -> bool:
        self._valid = self._cursor.seek(key)
        return self._valid

    def next(self) -> bool:
        self._valid = self._cursor.next()
        return self._valid

    def seek_to_first(self) -> bool:
        return self.seek(b"")

    def seek_to_last(self) -> bool:
        return self._seek_below(self._end_key)

    def seek_for_prev(self, key: bytes) -> bool:
        above = key + b"\x00"
        return self._seek_below(min(above, self._end_key or above))

    def prev(self) -> bool:
        # No key is below the empty key, which as the end of a scan would mean no limit.
        self._valid = self._valid and self.key() != b"" and self._seek_below(self.key())
        return self._valid

    def _seek_below(self, end_key: bytes) -> bool:
        found = next(self._reader.scan(self._cf, self._start_key, end_key, reverse=True), None)
        self._valid = found is not None and self._cursor.seek(found[0])
        return self._valid
