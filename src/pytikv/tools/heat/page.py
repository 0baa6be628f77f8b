"""A recording as one HTML file, and as JSON.

The page is `page.html` with the data as JSON. Its script inserts names and keys only as text, and its content security
policy allows no other script and no request.
"""

import base64
import datetime
import functools
import hashlib
import importlib.resources
import json
from typing import Any, Final

from pytikv.files.escape import escape
from pytikv.tools.heat.atlas import END
from pytikv.tools.heat.history import MAX_BORDERS, Span
from pytikv.tools.heat.hottest import HotRange, hottest
from pytikv.tools.heat.picture import PALETTE, RANGE, lay_out, summary, without_traffic
from pytikv.tools.heat.recording import Recording

_NAMED_PARTS: Final = 100


def html(recording: Recording) -> str:
    """Return the page."""
    files = importlib.resources.files("pytikv.tools.heat")
    page, script = (files.joinpath(name).read_text(encoding="utf-8") for name in ("page.html", "page.js"))
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    # Without `<`, no name can end the element that contains the data.
    data = json.dumps(_data(recording), separators=(",", ":")).replace("<", "\\u003c")
    return page.replace("@DIGEST@", digest).replace("@SCRIPT@", script).replace("@DATA@", data)


def _data(recording: Recording) -> dict[str, Any]:
    picture, atlas = lay_out(recording, MAX_BORDERS), recording.atlas
    ranges: dict[tuple[bytes, bytes], int] = {}
    cells = [
        [column, rows.start, rows.stop, ranges.setdefault(span.borders, len(ranges)), *_figures(span)]
        for column, rows, span in picture.cells
    ]
    hot = hottest(recording.history, atlas, recording.keyspace)
    return {
        "target": recording.target,
        "summary": summary(recording),
        "notes": [*([] if hot else [without_traffic(recording)]), *recording.notes()],
        "palette": PALETTE,
        "range": RANGE,
        "highest": picture.highest,
        "columns": [(column.first_s, column.last_s, column.samples) for column in picture.columns],
        "bands": [(*band.label, len(band.rows)) for band in picture.bands],
        "ranges": [(str(atlas.label(*one)), atlas.keys(*one)) for one in ranges],
        "cells": cells,
        "hottest": [(one.kind, str(one.label), one.figures, one.share, one.finding, one.advice) for one in hot],
    }


def _figures(span: Span) -> tuple[float, ...]:
    """Return the rest of a cell, in the order in which `page.js` reads it."""
    rates = map(_rate, (span.written, span.read, span.peak_written, span.peak_read))
    return *rates, span.count_busy, span.region_id, span.store_id, span.is_bucket


def _rate(rate: float) -> float:
    return round(rate) if rate >= 10 else round(rate, 2)


def record(recording: Recording) -> dict[str, Any]:
    """Return the object that `--json` prints."""
    label = functools.cache(lambda start, end: str(recording.atlas.label(start, end)))
    return {
        "target": recording.target,
        "regions": recording.regions,
        "buckets": recording.has_buckets,
        "heartbeat_seconds": recording.heartbeat_s,
        "notes": recording.notes(),
        "hottest": list(map(_hot_range, hottest(recording.history, recording.atlas, recording.keyspace))),
        "columns": [
            {
                "time": datetime.datetime.fromtimestamp(column.first_s, datetime.UTC).isoformat(timespec="seconds"),
                "samples": column.samples,
                "ranges": [{"label": label(*span.borders), **_place(span), **_rates(span)} for span in column.spans],
            }
            for column in recording.history.columns
        ],
    }


def _hot_range(one: HotRange) -> dict[str, Any]:
    return {
        "kind": one.kind,
        "label": str(one.label),
        "parts": [
            {
                "keyspace": part.keyspace or None,
                "table": part.place and part.place.name,
                "index": part.index_name or None,
            }
            for part in one.parts[:_NAMED_PARTS]
        ],
        "bytes_per_second": _rate(one.rate),
        "share": round(one.share, 3),
        "shape": one.shape.value,
        **_place(one.span),
        "finding": one.finding,
        "advice": one.advice,
    }


def _place(span: Span) -> dict[str, Any]:
    return {
        "start_key": escape(span.start),
        "end_key": "" if span.end == END else escape(span.end),
        "region_id": span.region_id or None,
        "store_id": span.store_id or None,
        "bucket": span.is_bucket,
    }


def _rates(span: Span) -> dict[str, float]:
    return {"written_bytes_per_second": _rate(span.written), "read_bytes_per_second": _rate(span.read)}
