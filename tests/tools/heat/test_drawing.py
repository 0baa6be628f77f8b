"""The picture in the terminal and in a browser. Names and keys stay text in both."""

import io
import json
import re

import pytest
from rich.console import Console

from pytikv.tools.heat import page, terminal
from tests.support.browser import browser, needs_chromium
from tests.tools.heat.scenes import Pd, border, recorded, table

MARKUP = "</script><img src=x onerror=alert(1)>@SCRIPT@"
CONTROLS = "[/b]\x1b[2J\u202e\n"


def scene():
    """Three bands: an idle index, an index that is read, and rows that are written after a failed sample."""
    parts = table("order", MARKUP, CONTROLS, keyspace="<!--")
    key = border("order", CONTROLS, "<b>\x1b]0;x\x07")
    borders = [*(part.start for part in parts), key]
    traffic = {border("order", 0): (3 << 20, 0), key: (0, 2048)}
    return recorded(parts, Pd(borders, {key: (0, 100)}), None, Pd(borders, traffic))


def drawn(recording, *, is_live=False, **options):
    console = Console(file=io.StringIO(), **({"width": 100, "height": 24} | options))
    console.print(terminal.draw(recording, console, is_live=is_live), soft_wrap=not is_live)
    return console.file.getvalue()


def test_without_colours_the_terminal_has_shades():
    lines = drawn(scene(), color_system=None).splitlines()
    assert [re.sub(" +\\|", " |", line) for line in lines[2:7]] == [
        " | bytes written | bytes read",
        "order (index </script><img src=x | |",
        r"order (index [/b]\x1b[2J\u202e\n) | |",
        " | | ====    @@@@",
        "order (rows) |         @@@@ |",
    ]


def test_no_name_or_key_reaches_the_terminal_as_a_control_sequence():
    text = drawn(scene(), force_terminal=True, color_system="truecolor", no_color=False)
    assert "\x1b[48;2;255;243;184m" in text
    assert re.sub(r"\x1b\[[0-9;]*m|\n", "", text).isprintable()
    assert r"'<b>\x1b]0;x\x07'" in text


@pytest.mark.parametrize(("width", "height"), [(80, 24), (200, 60), (50, 20)])
def test_the_live_view_fits_the_screen(width, height):
    borders = [border("order", 0, n) for n in range(100)]
    pd = Pd(borders, {start: (n, n) for n, start in enumerate(borders)})
    lines = drawn(recorded(table("order"), *[pd] * 30), is_live=True, width=width, height=height).splitlines()
    assert len(lines) <= height
    assert lines[-1].startswith("Ctrl-C")


def test_a_recording_without_traffic_says_so():
    recording = recorded([], Pd([b"a"]))
    assert "No traffic was reported" in drawn(recording)
    assert "No traffic was reported" in page.html(recording)
    assert page.record(recording)["hottest"] == []


def test_no_name_can_end_the_data_of_the_page():
    text = page.html(scene())
    assert (text.count("</script>"), text.count("<!--"), text.count("://")) == (2, 0, 1)
    data = json.loads(re.search(r'type="application/json">(.*?)</script>', text)[1])
    assert data["bands"][0] == ["<!--", "order", f"index {MARKUP}", 1]


@pytest.mark.long
@needs_chromium
def test_the_page_in_a_browser(tmp_path):
    path = tmp_path / "heat.html"
    path.write_text(page.html(scene()))

    def pixel(kind, x, y):
        at = f"Math.floor(c.width * {x}), Math.floor(c.height * {y}), 1, 1"
        return tab.evaluate(
            f"(c => [...c.getContext('2d').getImageData({at}).data])(document.querySelector('canvas.{kind}'))"
        )

    def tip(kind, x, y):
        tab.point(f"canvas.{kind}", x, y)
        return tab.evaluate("tip.hidden ? '' : tip.innerText")

    with browser(tmp_path / "profile") as tab:
        tab.open(path)
        assert pixel("written", 0.9, 0.9) == pixel("read", 0.9, 0.62) == [255, 243, 184, 255]
        assert max(pixel("written", 0.1, 0.9)[:3]) < 40
        assert re.search(r"order \(rows\).*3\.1 MB/s written.*region 5 on store 7", tip("written", 0.9, 0.9), re.S)
        assert r"from '<b>\x1b]0;x\x07' to the end" in tip("read", 0.1, 0.62)
        assert "100 B/s read" in tip("read", 0.1, 0.62)
        assert "The sample failed" in tip("read", 0.5, 0.5)
        assert "No traffic" in tip("read", 0.1, 0.1)
        text = tab.evaluate("document.body.innerText")
        assert MARKUP in text
        assert "shards=16" in text
        assert tab.evaluate("[document.images.length, document.scripts.length]") == [0, 2]
        urls = {one["request"]["url"] for one in tab.reported("Network.requestWillBeSent")}
        assert urls <= {path.as_uri(), "data:,"}
        assert tab.reported("Runtime.exceptionThrown") == []
        assert [one for one in tab.reported("Log.entryAdded") if one["entry"]["level"] == "error"] == []
