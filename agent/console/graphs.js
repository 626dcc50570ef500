// Agent metrics for the last hour, as graphs.
import { get, usePolled } from "./api.js";
import { html, useEffect, useRef, useState } from "./html.js";
import { ProblemBox } from "./parts.js";
import { bytes, number, span, time } from "./words.js";

const EVERY_MS = 10_000;
const HEIGHT = 150;
const SHOWN_MIN_S = 300; // of the time axis

const perSecond = (value) => `${number(value)}/s`;
const GRAPHS = [
  { title: "Writes", of: "entries counted", show: perSecond, lines: { entries: "writes_per_s" } },
  {
    title: "Reads",
    of: "requests for ranks, boards and counters",
    show: perSecond,
    lines: { requests: "reads_per_s" },
  },
  {
    title: "Latency",
    of: "99th percentile",
    show: (ms) => `${number(ms < 10 ? ms : Math.round(ms))} ms`,
    lines: { writes: "write_ms", reads: "read_ms" },
  },
  {
    title: "Lag",
    of: "maximum data staleness",
    show: span,
    lines: { "other regions": "lag_ms", ranks: "ranks_lag_ms" },
  },
  { title: "Memory", of: "agent process", show: bytes, lines: { agent: "memory_bytes" } },
];

export function Graphs() {
  const { data: history, problem } = usePolled(() => get("v1/history"), EVERY_MS);
  return html`
    <h1>Agent metrics for the last hour</h1>
    <${ProblemBox} problem=${problem} />
    ${history?.at.length === 0 && html`<p>Samples appear ten seconds after startup.</p>`}
    ${history?.at.length > 0 && html`<div class="graphs">${GRAPHS.map((graph) => html`
      <${Graph} key=${graph.title} ...${graph} history=${history} />`)}</div>`}`;
}

// `history` has a list of values per line, and either their times `at` or their `labels`.
export function Graph({ title, of, show, lines, history }) {
  const place = useRef();
  const chart = useRef();
  const [pointed, point] = useState(null); // the index of the sample under the pointer
  const labels = useRef();
  labels.current = history.labels;
  const names = Object.keys(lines);
  useEffect(() => {
    chart.current = new uPlot(optionsOf(show, names, point, labels), null, place.current);
    const sized = new ResizeObserver(([{ contentRect: { width } }]) =>
      chart.current.setSize({ width, height: HEIGHT }));
    sized.observe(place.current);
    return () => {
      sized.disconnect();
      chart.current.destroy();
    };
  }, []);
  useEffect(() => {
    const places = history.labels ? [...history.labels.keys()] : history.at.map((at) => Date.parse(at) / 1000);
    chart.current.setData([places, ...names.map((name) => history[lines[name]])]);
  }, [history]);
  const index = Math.min(pointed ?? Infinity, (history.labels ?? history.at).length - 1);
  return html`<article>
    <h2>${title} <small>${of}</small></h2>
    <p class="now">
      ${names.map((name, line) => html`<span key=${name}>
        ${names.length > 1 && html`<i class=${`line-${line + 1}`}></i><small>${name}</small> `}
        ${shown(history[lines[name]][index], show)}</span>`)}
      ${history.labels
        ? html`<small>${history.labels[index]}</small>`
        : pointed !== null && html`<small>at ${time(history.at[index])}</small>`}
    </p>
    <div ref=${place} aria-hidden="true"></div>
  </article>`;
}

const shown = (value, show) => (value === null ? "–" : show(value));

function optionsOf(show, names, point, labels) {
  const style = getComputedStyle(document.documentElement);
  const colour = (name) => style.getPropertyValue(name).trim();
  const axis = {
    stroke: colour("--pico-muted-color"),
    grid: { stroke: colour("--pico-muted-border-color"), width: 1 },
    ticks: { show: false },
  };
  const isLabeled = Boolean(labels.current);
  const tickText = (at) => (isLabeled ? labels.current[at] ?? "" : time(1000 * at));
  return {
    width: 0, // until it is observed
    height: HEIGHT,
    ...(isLabeled && { padding: [null, 45, null, null] }), // room for the last label
    legend: { show: false },
    hooks: { setCursor: [(chart) => point(chart.cursor.idx ?? null)] },
    cursor: { y: false },
    scales: {
      x: { time: !isLabeled, range: (_, first, last) => [Math.min(first, last - (isLabeled ? 1 : SHOWN_MIN_S)), last] },
      y: { range: (_, low, high) => [Math.min(low * 1.1, 0), Math.max(high * 1.1, 1)] },
    },
    axes: [
      { ...axis, size: 30, space: isLabeled ? 110 : 50, values: (_, ticks) => ticks.map(tickText) },
      { ...axis, size: 70, values: (_, ticks) => ticks.map(show) },
    ],
    series: [
      {},
      ...names.map((_, index) => ({
        stroke: colour(`--line-${index + 1}`),
        dash: index ? [6, 4] : undefined,
        width: 2,
      })),
    ],
  };
}
