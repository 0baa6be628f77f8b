"""Decodes the pairs of a scan or a batch get as two columns, without a Python object for each KvPair.

Protobuf merges all occurrences of a field that is not repeated. So a message that declares the pairs as *one* KvPair
with repeated keys and values collects them in two lists. An empty value is not sent, so the columns line up only if all
values or none are empty. Other responses, and those with errors, are left to the usual message class.

Field numbers: kvproto's RawScanResponse, ScanResponse, RawBatchGetResponse, BatchGetResponse, KvPair.
"""

from collections.abc import Iterator, Sequence
from functools import cache
from itertools import repeat
from operator import itemgetter
from typing import Any, overload

from google.protobuf.message import DecodeError


class Columns:
    """Wire keys, their values, and their approximate `size` in bytes. If every value is empty, `values` is `[]`."""

    __slots__ = ("keys", "size", "values")

    def __init__(self, keys: Sequence[bytes], values: Sequence[bytes], size: int | None = None) -> None:
        self.keys = keys
        self.values = values
        self.size = sum(map(len, keys)) + sum(map(len, values)) if size is None else size

    def pairs(self, prefix_size: int) -> Pairs:
        """Return the pairs, with the first `prefix_size` bytes cut off each key."""
        return Pairs(self, prefix_size)


class Pairs(Sequence[tuple[bytes, bytes]]):
    """A view of columns as pairs. A slice is a list.

    Tuples are made only as they are used: making those of a whole page takes longer than receiving it.
    """

    __slots__ = ("_columns", "_prefix_size")

    def __init__(self, columns: Columns, prefix_size: int) -> None:
        self._columns = columns
        self._prefix_size = prefix_size

    def __len__(self) -> int:
        return len(self._columns.keys)

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self._zipped(slice(None))

    @overload
    def __getitem__(self, at: int) -> tuple[bytes, bytes]: ...
    @overload
    def __getitem__(self, at: slice) -> list[tuple[bytes, bytes]]: ...
    def __getitem__(self, at: int | slice) -> tuple[bytes, bytes] | list[tuple[bytes, bytes]]:
        return list(self._zipped(at)) if isinstance(at, slice) else self[at : at + 1 or None][0]

    def _zipped(self, part: slice) -> Iterator[tuple[bytes, bytes]]:
        # A slice copies a protobuf container in one step, which is quicker than iterating over the container.
        keys = self._columns.keys[part]
        return zip(
            map(itemgetter(slice(self._prefix_size, None)), keys) if self._prefix_size else keys,
            self._columns.values[part] or repeat(b""),
            strict=False,
        )


def keys_of(pairs: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
    """Return the keys of some pairs. For `Pairs`, no tuple is made."""
    if isinstance(pairs, Pairs):
        return list(map(itemgetter(slice(pairs._prefix_size, None)), pairs._columns.keys[:]))
    return [key for key, _ in pairs]


def values_of(pairs: Sequence[tuple[bytes, bytes]]) -> Sequence[bytes]:
    """Return the values of some pairs. For `Pairs`, no key or tuple is made."""
    if isinstance(pairs, Pairs):
        return pairs._columns.values[:] or [b""] * len(pairs)
    return [value for _, value in pairs]


def decode_columns(data: bytes, lowest_key: bytes) -> Columns | None:
    """Return the pairs of a RawScanResponse or ScanResponse, or None if the usual message class must read it.

    `lowest_key` is the lower end of the request's range.
    """
    # An empty key is not sent either, and nothing would show that it is missing.
    pairs = _merged_pairs(data) if lowest_key else None
    return None if pairs is None else Columns(*pairs, len(data))


def decode_batch(data: bytes, requested: Sequence[bytes]) -> tuple[Sequence[bytes], Sequence[bytes]] | None:
    """Return the keys and values of a RawBatchGetResponse or BatchGetResponse, or None as `decode_columns` does.

    If the response has exactly the `requested` keys, that object is returned, whose keys have their hashes cached.
    """
    pairs = _merged_pairs(data)
    if pairs is None:
        return None
    keys = pairs[0][:]
    if keys == requested:
        keys = requested
    elif b"" in requested:
        return None
    return keys, pairs[1][:] or [b""] * len(keys)


def _merged_pairs(data: bytes) -> tuple[Sequence[bytes], Sequence[bytes]] | None:
    """Return the keys and the values that are not empty, or None if there is an error or the two do not line up."""
    try:
        response = _response_class().FromString(data)
    except DecodeError:
        return None
    pairs = response.pairs
    keys, values = pairs.key, pairs.value
    has_error = response.region_error or response.scan_error or response.batch_error or pairs.error
    return None if has_error or len(values) not in (0, len(keys)) else (keys, values)


_inner_classes: list[Any] = []


@cache
def _response_class() -> Any:
    # These modules take some milliseconds to import, and many programs read single keys only.
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    field = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="columns.proto", syntax="proto3")
    pairs, response = file.message_type.add(name="Pairs"), file.message_type.add(name="Response")
    for message, numbers in (
        (pairs, {"error": 1, "key": 2, "value": 3}),
        (response, {"region_error": 1, "scan_error": 3, "batch_error": 5}),
    ):
        for name, number in numbers.items():
            message.field.add(name=name, number=number, type=field.TYPE_BYTES, label=field.LABEL_REPEATED)
    response.field.add(name="pairs", number=2, type=field.TYPE_MESSAGE, type_name=".Pairs", label=field.LABEL_OPTIONAL)
    found = descriptor_pool.DescriptorPool().AddSerializedFile(file.SerializeToString())
    classes: dict[str, Any] = {
        name: message_factory.GetMessageClass(of) for name, of in found.message_types_by_name.items()
    }
    # Otherwise the inner class would be garbage after each use, and made again after each collection.
    _inner_classes.append(classes["Pairs"])
    return classes["Response"]
