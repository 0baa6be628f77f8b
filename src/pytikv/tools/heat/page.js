// Draws the data of page.py. Names and keys enter the page only as text nodes.
"use strict";

const data = JSON.parse(document.getElementById("data").textContent);
const KINDS = ["written", "read"];
const HEIGHT = 440, MIN_BAND = 22, MAX_ROW = 56, GAP = 3;
const tip = document.getElementById("tip");

const cells = data.cells.map(
  ([column, first, stop, range, written, read, peakWritten, peakRead, busy, region, store, isBucket]) => ({
    column, first, stop, range, busy, region, store, isBucket,
    rate: { written, read },
    peak: { written: peakWritten, read: peakRead },
  }),
);

function make(tag, className, ...children) {
  const element = document.createElement(tag);
  element.className = className;
  element.append(...children);
  return element;
}

function perSecond(bytes) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  const power = Math.min(units.length - 1, Math.max(0, Math.floor(Math.log10(bytes) / 3)));
  return `${(bytes / 1000 ** power).toFixed(power || (bytes && bytes < 10) ? 1 : 0)} ${units[power]}/s`;
}

function clock(seconds) {
  const isLong = data.columns.at(-1)[1] - data.columns[0][0] > 86400;
  const time = new Date(seconds * 1000);
  return (isLong ? time.toLocaleDateString() + " " : "") + time.toLocaleTimeString([], { hourCycle: "h23" });
}

function colour(rate, highest) {
  const heat = Math.min(1, Math.max(0, 1 + Math.log(rate / highest) / Math.log(data.range)));
  const place = heat * (data.palette.length - 1);
  const below = Math.min(Math.floor(place), data.palette.length - 2);
  const channel = (stop, at) => parseInt(data.palette[stop].slice(at, at + 2), 16);
  const mixed = [1, 3, 5].map(at => channel(below, at) + (place - below) * (channel(below + 1, at) - channel(below, at)));
  return `rgb(${mixed.map(Math.round).join()})`;
}

// Returns the bands, and the top and bottom of each row. Every band is high enough for its label.
function layOut() {
  const unit = Math.min(MAX_ROW, HEIGHT / data.bands.reduce((sum, band) => sum + band[3], 0));
  const rows = [];
  let top = 0;
  const bands = data.bands.map(([keyspace, name, detail, count]) => {
    const band = { keyspace, name, detail, top, height: Math.round(Math.max(MIN_BAND, count * unit)) };
    for (let row = 0; row < count; row++) {
      rows.push({ top: top + (row * band.height) / count, bottom: top + ((row + 1) * band.height) / count });
    }
    top += band.height + GAP;
    return band;
  });
  return { bands, rows, height: top - GAP };
}

const layout = layOut();

function bandLabel({ keyspace, name, detail, height }) {
  const text = (keyspace ? `${keyspace}: ` : "") + name + (detail ? ` (${detail})` : "");
  const isHottest = KINDS.some(kind => data.hottest.find(one => one[0] === kind)?.[1] === text);
  const line = make("p", "", make("span", "dim", keyspace && `${keyspace} / `), make("b", "", name));
  line.append(make("span", "dim", detail && ` ${detail}`));
  const element = make("div", isHottest ? "band hot" : "band", line);
  element.title = text;
  Object.assign(element.style, { height: `${height}px`, marginBottom: `${GAP}px` });
  return element;
}

function box(cell, width) {
  const each = width / data.columns.length;
  const [top, bottom] = [layout.rows[cell.first].top, layout.rows[cell.stop - 1].bottom];
  return { left: cell.column * each, top, width: each, height: bottom - top };
}

function paint(canvas, kind) {
  const width = canvas.clientWidth, scale = window.devicePixelRatio;
  [canvas.width, canvas.height] = [Math.round(width * scale), Math.round(layout.height * scale)];
  const context = canvas.getContext("2d");
  // The offset lets neighbours round their common edge alike, despite errors of floating point.
  const pixel = place => Math.round(place * scale + 1e-6);
  const fill = (style, { left, top, width, height }) => {
    const [x, y] = [pixel(left), pixel(top)];
    context.fillStyle = style;
    context.fillRect(x, y, pixel(left + width) - x, pixel(top + height) - y);
  };
  data.columns.forEach(([, , samples], column) => {
    fill(samples ? "#131120" : "#34323d", box({ column, first: 0, stop: layout.rows.length }, width));
  });
  for (const cell of cells.filter(cell => cell.peak[kind])) {
    fill(colour(cell.peak[kind], data.highest[kind]), box(cell, width));
  }
  for (const band of layout.bands) {
    fill("#0d0c16", { left: 0, top: band.top + band.height, width, height: GAP });
  }
}

function describe(cell, column) {
  const [first, last, samples] = data.columns[column];
  const time = make("p", "dim", first === last ? clock(first) : `${clock(first)} to ${clock(last)}`);
  if (!cell) return [make("p", "", samples ? "No traffic" : "The sample failed"), time];
  const [label, keys] = data.ranges[cell.range];
  const figures = KINDS.map(kind => {
    const peak = cell.peak[kind] < cell.rate[kind] ? `, ${perSecond(cell.peak[kind])} in the busiest` : "";
    return make("p", "", make("b", "", perSecond(cell.rate[kind])), ` ${kind}${peak}`);
  });
  const region = `${cell.isBucket ? "a bucket of " : ""}region ${cell.region} on store ${cell.store}`;
  const place = cell.region ? region : `regions or buckets with traffic: ${cell.busy.toLocaleString()}`;
  return [make("b", "", label), make("p", "dim", keys), ...figures, make("p", "dim", place), time];
}

function point(event, kind, frame) {
  const { left, top, width } = event.target.getBoundingClientRect();
  const column = Math.min(data.columns.length - 1, Math.max(0, Math.floor(((event.clientX - left) / width) * data.columns.length)));
  const row = Math.max(0, layout.rows.findLastIndex(row => row.top <= event.clientY - top));
  const here = cells.filter(cell => cell.column === column && cell.first <= row && row < cell.stop);
  const cell = here.findLast(cell => cell.peak[kind]) ?? here.at(-1);
  for (const [name, pixels] of Object.entries(box(cell ?? { column, first: row, stop: row + 1 }, width))) {
    frame.style[name] = `${pixels}px`;
  }
  tip.replaceChildren(...describe(cell, column));
  tip.hidden = frame.hidden = false;
  const beside = (at, size, room) => `${Math.max(0, at + 16 + size < room ? at + 16 : at - 16 - size)}px`;
  tip.style.left = "0";
  tip.style.top = beside(event.clientY, tip.offsetHeight, window.innerHeight);
  tip.style.left = beside(event.clientX, tip.offsetWidth, document.documentElement.clientWidth);
}

function panel(kind) {
  const canvas = make("canvas", kind), frame = make("div", "frame");
  frame.hidden = true;
  canvas.style.height = `${layout.height}px`;
  canvas.setAttribute("role", "img");
  canvas.setAttribute("aria-label", `Bytes ${kind} by key and time. The hottest ranges are listed below.`);
  canvas.addEventListener("pointermove", event => point(event, kind, frame));
  canvas.addEventListener("pointerleave", () => (tip.hidden = frame.hidden = true));
  return make("div", "panel", canvas, frame);
}

function heading(kind) {
  const highest = data.highest[kind], ramp = make("i", "");
  ramp.style.background = `linear-gradient(90deg, ${data.palette.join()})`;
  const scale = highest ? [perSecond(highest / data.range), ramp, perSecond(highest)] : ["none"];
  return make("div", "head", make("h2", "", `Bytes ${kind}`), make("div", "scale", ...scale));
}

function times() {
  const [first, last] = [data.columns[0][0], data.columns.at(-1)[1]];
  const middle = data.columns.length > 2 ? [data.columns[data.columns.length >> 1][0]] : [];
  return make("div", "times", ...[...new Set([first, ...middle, last])].map(time => make("span", "", clock(time))));
}

function card([, label, figures, share, finding, advice]) {
  const bar = make("div", "bar");
  bar.style.width = `${share * 100}%`;
  const words = advice.split("`").map((text, at) => (at % 2 ? make("code", "", text) : text));
  const head = make("div", "head", make("b", "", label), make("span", "dim", figures));
  return make("article", "", head, bar, make("p", "dim", finding), make("p", "", ...words));
}

function drawMap() {
  const map = document.getElementById("map");
  map.append(make("div", ""), ...KINDS.map(heading));
  map.append(make("div", "", ...layout.bands.map(bandLabel)), ...KINDS.map(panel));
  map.append(make("div", ""), ...KINDS.map(times));
  const paintAll = () => KINDS.forEach(kind => paint(map.querySelector(`canvas.${kind}`), kind));
  new ResizeObserver(paintAll).observe(map);
  paintAll();
}

document.title = `pytikv heat: ${data.target}`;
document.getElementById("title").append(data.target);
document.getElementById("summary").append(`${new Date(data.columns[0][0] * 1000).toDateString()}: ${data.summary}`);
document.getElementById("notes").append(...data.notes.map(note => make("p", "", note)));
if (cells.length) {
  for (const kind of KINDS) {
    const cards = data.hottest.filter(one => one[0] === kind).map(card);
    document.getElementById("hottest").append(make("section", "", make("h2", "", `Most ${kind}`), ...cards));
  }
  drawMap();
}
