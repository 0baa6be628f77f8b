"""Find the misread cells of an `.xls` file (MS-XLS, in a compound file of MS-CFB)."""

import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, BinaryIO, Final

from pytikv.files.cell_fixes.code_formats import CodeFormat, code_styles
from pytikv.files.cell_fixes.values import ERRORS, Found, check_extent, error, of_number, rk_number

_BOUND_SHEET, _FORMAT, _STYLE, _END = 0x85, 0x41E, 0xE0, 0x0A
_BOOL_ERR, _FORMULA, _NUMBER, _RK, _MUL_RK = 0x205, 0x06, 0x203, 0x27E, 0xBD
_LABEL, _SHARED_LABEL = 0x204, 0xFD
_LAST_SECTOR: Final = 0xFFFFFFFA
_MINI_SECTOR_BYTES: Final = 64


def find(file: BinaryIO, sheet: Any) -> Found:
    """Yield the corrections for the misread cells of a sheet."""
    file.seek(0)
    stream = _workbook_stream(file.read())
    head = list(_records(stream, 0))
    formats = {int.from_bytes(body[:2], "little"): _text(body[4:]) for kind, body in head if kind == _FORMAT}
    codes = code_styles(formats, [int.from_bytes(body[2:4], "little") for kind, body in head if kind == _STYLE])
    for kind, body in head:
        if kind == _BOUND_SHEET and _text(body[7:]) == sheet.name:
            cells = _cells(stream, int.from_bytes(body[:4], "little"), codes)
            yield from ((row, column, held) for row, column, held in cells if held)


def check_extents(file: BinaryIO) -> None:
    """Raise InvalidArgument if any sheet would need too much memory; see `check_extent`."""
    file.seek(0)
    stream = _workbook_stream(file.read())
    for kind, body in _records(stream, 0):
        if kind == _BOUND_SHEET:
            cells = _cells(stream, int.from_bytes(body[:4], "little"), {})
            check_extent(_text(body[7:]), ((row, column) for row, column, _ in cells))


def _text(data: bytes) -> str:
    """Decode a string whose first byte says whether it is UTF-16 or Latin-1."""
    return data[1:].decode("utf-16-le" if data and data[0] & 1 else "latin-1", "replace")


def _cells(stream: bytes, start: int, codes: Mapping[int, CodeFormat]) -> Found:
    """Yield the position and the correction of each non-empty cell. A cell that is read correctly has None."""
    for kind, body in _records(stream, start):
        for at, held in enumerate(_corrections(kind, body, codes)):
            row, column = struct.unpack_from("<HH", body)
            yield row, column + at, held


def _corrections(kind: int, body: bytes, codes: Mapping[int, CodeFormat]) -> list[object]:
    """Return the correction, or None, for each cell in a BIFF record.

    A formula with a non-numeric result stores NaN as its number, so it gets no correction.
    """
    if kind == _FORMULA and body[6] == 2 and body[12:14] == b"\xff\xff":
        return [error(ERRORS.get(body[8]))]
    if kind == _BOOL_ERR and body[7]:
        return [error(ERRORS.get(body[6]))]
    if kind in (_NUMBER, _FORMULA):
        style, number = struct.unpack_from("<Hd", body, 4)
        return [of_number(number, codes.get(style))]
    if kind in (_RK, _MUL_RK):
        cells = (struct.unpack_from("<Hi", body, at) for at in range(4, len(body) - 5, 6))
        return [of_number(rk_number(bits), codes.get(style)) for style, bits in cells]
    return [None] if kind in (_BOOL_ERR, _LABEL, _SHARED_LABEL) else []


def _records(stream: bytes, at: int) -> Iterator[tuple[int, bytes]]:
    """Yield the types and bodies of records, up to the end of the substream."""
    while at + 4 <= len(stream):
        kind, size = struct.unpack_from("<HH", stream, at)
        if kind == _END:
            return
        yield kind, stream[at + 4 : at + 4 + size]
        at += 4 + size


def _workbook_stream(data: bytes) -> bytes:
    """Return the stream `Workbook` of a compound file. It is empty for the formats before Excel 97."""
    size = 1 << struct.unpack_from("<H", data, 30)[0]
    directory, _, mini_limit, mini_table = struct.unpack_from("<4I", data, 48)
    sectors = data[size:]
    table = _sector_table(data, sectors, size)
    entries = list(struct.iter_unpack("<64s52xII4x", _chain(sectors, size, table, directory)))
    for name, first, length in entries:
        if name.decode("utf-16-le", "replace").lower().startswith("workbook\0"):
            if length >= mini_limit:
                return _chain(sectors, size, table, first)
            # Short streams are made of mini sectors, which are in the stream of the root entry.
            _, root, _ = entries[0]
            mini_sectors, links = _chain(sectors, size, table, root), _chain(sectors, size, table, mini_table)
            return _chain(mini_sectors, _MINI_SECTOR_BYTES, _numbers(links), first)
    return b""


def _sector_table(data: bytes, sectors: bytes, size: int) -> tuple[int, ...]:
    """Return the file allocation table (FAT). The header lists its first sectors, and a chain of lists the others."""
    places = list(_numbers(data[76:512]))
    next_list, lists = struct.unpack_from("<2I", data, 68)
    for _ in range(min(lists, len(sectors) // size)):
        *listed, next_list = _numbers(sectors[next_list * size :][:size])
        places += listed
    return _numbers(b"".join(sectors[at * size : (at + 1) * size] for at in places if at <= _LAST_SECTOR))


def _numbers(data: bytes) -> tuple[int, ...]:
    return struct.unpack(f"<{len(data) // 4}I", data)


def _chain(sectors: bytes, size: int, table: Sequence[int], at: int) -> bytes:
    """Join the sectors of a stream. `table` names the sector that follows each one."""
    chunks: list[bytes] = []
    while at <= _LAST_SECTOR and len(chunks) < len(table):
        chunks.append(sectors[at * size : (at + 1) * size])
        at = table[at]
    return b"".join(chunks)
