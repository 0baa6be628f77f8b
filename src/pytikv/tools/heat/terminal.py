"""Draw a recording with rich. All names are `Text`, so that none is read as markup."""

from collections.abc import Iterator, Sequence
from typing import Final

from rich.console import Console, Group, RenderableType
from rich.text import Text

from pytikv.settings.units import size_text
from pytikv.tools.heat.atlas import printable
from pytikv.tools.heat.history import KINDS, Kind
from pytikv.tools.heat.hottest import HotRange, hottest
from pytikv.tools.heat.picture import PALETTE, Picture, clock, heat, lay_out, summary, without_traffic
from pytikv.tools.heat.recording import Recording

_SHADES: Final = ".:-=*#@"
"""The palette for output without colours."""
_MAX_ROWS: Final = 40
_MIN_ROWS: Final = 6
_MAX_CELL_WIDTH: Final = 4
_FRAME_LINES: Final = 8
"""The lines of the live view besides the rows and the hottest ranges."""


def draw(recording: Recording, console: Console, *, is_live: bool) -> RenderableType:
    """Return the picture and the hottest ranges. The live view fits the screen, and leaves out the advice."""
    ranges = hottest(recording.history, recording.atlas, recording.keyspace)
    notes = recording.notes()
    lines: list[RenderableType] = [
        Text.assemble((printable(recording.target), "bold"), (f"  {summary(recording)}", "dim"))
    ]
    if ranges:
        free = console.height - _FRAME_LINES - len(ranges) - 2 * len(notes) if is_live else _MAX_ROWS
        picture = lay_out(recording, max(_MIN_ROWS, min(_MAX_ROWS, free)))
        lines += [Text(), *_Drawing(picture, console).lines(), Text()]
        lines += [line for one in ranges for line in _hot_range(one, is_brief=is_live)]
    else:
        lines.append(Text(without_traffic(recording)))
    lines += (Text(note, "yellow") for note in notes)
    if is_live:
        lines.append(Text("Ctrl-C ends, and shows what helps.", "dim"))
    return Group(*lines)


def _hot_range(one: HotRange, *, is_brief: bool) -> Iterator[Text]:
    yield Text.assemble(
        (str(one.label), "bold"), f": {one.figures}", no_wrap=True, overflow="ellipsis" if is_brief else None
    )
    if is_brief:
        return
    yield Text(f"  {one.finding}")
    if one.advice:
        advice = Text(f"  {one.advice}")
        advice.highlight_regex("`[^`]*`", "cyan")
        yield advice


class _Drawing:
    """The labels, and beside them one panel for each kind."""

    def __init__(self, picture: Picture, console: Console) -> None:
        self._picture = picture
        self._has_colours = console.color_system in ("256", "truecolor") and not console.no_color
        # The keyspace is left out if it is the same everywhere. The hottest ranges name it.
        is_one = len({band.label.keyspace for band in picture.bands} - {""}) == 1
        self._labels = [Text(str(band.label._replace(keyspace="") if is_one else band.label)) for band in picture.bands]
        self._label_width = min(max(label.cell_len for label in self._labels), console.width // 3)
        self._width = max(len(PALETTE), (console.width - self._label_width) // 2 - 3)

    def lines(self) -> Iterator[Text]:
        picture = self._picture
        yield self._line(Text(), [Text(f"bytes {kind}", "bold") for kind in KINDS])
        grids = {kind: self._grid(kind) for kind in KINDS}
        for band, label in zip(picture.bands, self._labels, strict=True):
            for row in band.rows:
                panels = [self._panel_row(grids[kind][row], picture.highest[kind]) for kind in KINDS]
                yield self._line(label if row == band.rows.start else Text(), panels)
        first, last = clock(picture.columns[0].first_s), clock(picture.columns[-1].last_s)
        times = first if first == last else f"{first} to {last}"
        yield self._line(Text(), [Text(times, "dim") for _ in KINDS])
        yield self._line(Text(), [self._legend(picture.highest[kind]) for kind in KINDS])

    def _line(self, label: Text, panels: Sequence[Text]) -> Text:
        line = label.copy()
        line.truncate(self._label_width, overflow="ellipsis" if self._has_colours else "crop", pad=True)
        for panel in panels:
            panel.truncate(self._width, overflow="crop", pad=True)
            line.append(" | ", "dim").append(panel)
        line.rstrip()
        return line

    def _grid(self, kind: Kind) -> list[list[float]]:
        """Return the peaks by row and column."""
        grid = [[0.0] * len(self._picture.columns) for _ in range(self._picture.rows)]
        for cell in self._picture.cells:
            if peak := cell.span.peak(kind):
                for row in cell.rows:
                    grid[row][cell.column] = peak
        return grid

    def _panel_row(self, peaks: Sequence[float], highest: float) -> Text:
        """Stretch a row to the panel. If there are more columns than characters, each shows the highest of some."""
        count, text = len(peaks), Text()
        width = min(self._width, count * _MAX_CELL_WIDTH)
        for at in range(width):
            first = at * count // width
            peak = max(peaks[first : max(first + 1, (at + 1) * count // width)])
            text.append(self._shade(round(heat(peak, highest) * (len(PALETTE) - 1))) if peak else " ")
        return text

    def _shade(self, level: int) -> Text:
        return Text(" ", f"on {PALETTE[level]}") if self._has_colours else Text(_SHADES[level])

    def _legend(self, highest: float) -> Text:
        if not highest:
            return Text("none", "dim")
        return Text.assemble(*map(self._shade, range(len(PALETTE))), (f" {size_text(highest)}/s", "dim"))
