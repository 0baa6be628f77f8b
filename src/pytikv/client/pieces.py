"""Divides a scan's range by regions, in either direction. Keys are in wire form."""

from pytikv.client.pages import Span
from pytikv.client.requests.by_region import Piece, RegionMap
from pytikv.client.requests.call import Call


async def first_piece(
    regions: RegionMap, start_key: bytes, end_key: bytes, call: Call, *, reverse: bool = False
) -> Piece:
    """Return the part of a range that lies in its first region; with `reverse`, in its last."""
    if reverse:
        region = await regions.find_below(end_key, call)
        # No reverse scan can reach the key right before a raw border, so that key gets a piece of its own.
        if end_key.endswith(b"\x00") and regions.is_beyond(region, end_key):
            return Piece(region, end_key[:-1], end_key)
        return Piece(region, max(start_key, regions.border(region.start_key)), end_key)
    region = await regions.find(start_key, call)
    border = regions.border(region.end_key)
    return Piece(region, start_key, border if border and (not end_key or border < end_key) else end_key)


def after_piece(span: Span, piece: Piece, reverse: bool) -> Span | None:
    """Return what is left of `span` after `piece`, its part in the first region. None: nothing is left."""
    low, high = span
    if reverse:
        return None if piece.start_key == low else (low, piece.start_key)
    return None if piece.end_key == high else (piece.end_key, high)
