// The load page: plots of the last five minutes or the last day.

import { el, svg } from './dom.js';
import { cores, count, list, micros, number, span } from './words.js';
import { refresh } from './widgets.js';
import { last } from './cluster.js';

/// The selectable time ranges: report field, minimum and maximum span, and sample interval, in milliseconds.
const SPANS = {
  lately: { field: 'history', title: 'The last five minutes', least: 60 * 1000, most: 5 * 60 * 1000, step: 2000 },
  today: { field: 'day', title: 'The last 24 hours', least: 60 * 60 * 1000, most: 24 * 60 * 60 * 1000, step: 5 * 60 * 1000 },
};
let chosen = SPANS.lately;

const WIDE = 360, HIGH = 150, LEFT = 52, BOTTOM = 18, TOP = 8;

/// Each node's last reported points, so that an unreachable node's line remains visible.
const remembered = new Map();

function linesOf(status, field) {
  return status.nodes.map((node, at) => {
    const points = list(node.report?.[chosen.field]).filter((point) => Array.isArray(point) && number(point[0]) != null);
    const name = `${chosen.field} ${node.node}`;
    if (points.length) remembered.set(name, points);
    const told = remembered.get(name) || [];
    // Compensate for clock skew, which could move the line off the plot.
    const off = points.length ? status.now_ms - points.at(-1)[0] : 0;
    const shift = Math.abs(off) > 2 * chosen.step + 1000 ? off : 0;
    return { address: node.address, style: `s${at % 7}`, answers: node.answers,
      points: told.map((point) => [point[0] + shift - status.now_ms, number(point[field])]).filter(([x]) => x >= -chosen.most) };
  });
}

/// Rounds up to 1, 2 or 5 times a power of ten.
function ceiling(highest) {
  const power = 10 ** Math.floor(Math.log10(highest || 1));
  return [1, 2, 5, 10].map((step) => step * power).find((top) => top >= highest) || 10 * power;
}

function plot(title, explanation, all, words, least = 10) {
  const lines = all.filter((line) => line.points.some(([, value]) => value != null));
  const values = lines.flatMap((line) => line.points.map(([, y]) => y).filter((y) => y != null));
  const top = ceiling(Math.max(...values, least));
  // For a recently started cluster, scale the time axis to the available data.
  const oldest = Math.min(...all.flatMap((line) => line.points.map(([ms]) => ms)), 0);
  const wide = Math.min(chosen.most, Math.max(chosen.least, -oldest));
  const x = (ms) => (LEFT + (WIDE - LEFT - 6) * (1 + Math.min(ms, 0) / wide)).toFixed(1);
  const y = (value) => (TOP + (HIGH - TOP - BOTTOM) * (1 - value / top)).toFixed(1);
  const path = (points) => {
    let isDown = false;
    return points.map(([ms, value]) => {
      if (value == null) { isDown = false; return ''; }
      const step = `${isDown ? 'L' : 'M'}${x(ms)} ${y(value)}`;
      isDown = true;
      return step;
    }).join('');
  };
  const grid = [0, 0.5, 1].map((part) => svg('g', {},
    svg('line', { class: 'grid', x1: LEFT, x2: WIDE - 6, y1: y(top * part), y2: y(top * part) }),
    svg('text', { x: LEFT - 6, y: Number(y(top * part)) + 4, 'text-anchor': 'end' }, words(top * part))));
  const times = [[-wide, `${span(Math.round(wide / 1000))} ago`, 'start'], [0, 'now', 'end']].map(([ms, word, anchor]) =>
    svg('text', { x: x(ms), y: HIGH - 3, 'text-anchor': anchor }, word));
  const row = ({ address, style, points, answers }) => {
    const known = points.map(([, value]) => value).filter((value) => value != null);
    const now = answers ? points.at(-1)?.[1] : null;
    return el('tr', {},
      el('th', { scope: 'row' }, svg('svg', { class: 'swatch', viewBox: '0 0 27 10', 'aria-hidden': 'true' }, svg('line', { class: style, x1: 0, x2: 27, y1: 5, y2: 5 })), address),
      el('td', { class: 'number' }, now == null ? '–' : words(now)),
      el('td', { class: 'number' }, known.length ? words(Math.max(...known)) : '–'));
  };
  return el('figure', {},
    el('figcaption', {}, title, el('span', { class: 'quiet' }, explanation)),
    svg('svg', { class: 'plot', viewBox: `0 0 ${WIDE} ${HIGH}`, 'aria-hidden': 'true' }, grid, times,
      lines.map((line) => svg('path', { class: line.style, d: path(line.points) }))),
    !lines.length ? el('p', { class: 'quiet' }, chosen === SPANS.today ? 'None yet: there is a point every five minutes.' : 'None yet.') : el('table', {},
      el('thead', {}, el('tr', {}, el('th', { scope: 'col' }, 'Node'), el('th', { scope: 'col', class: 'number' }, 'Now'), el('th', { scope: 'col', class: 'number' }, 'Peak'))),
      el('tbody', {}, lines.map(row))));
}

function choice(id, title) {
  const onclick = () => {
    chosen = SPANS[id];
    refresh();
  };
  return el('button', { id, type: 'button', 'aria-pressed': String(chosen === SPANS[id]), onclick }, title);
}

export function loadPage(status) {
  const commands = status.nodes.reduce((sum, node) => sum + (number(last(node)[1]) || 0), 0);
  const head = el('div', { class: 'choice' }, el('h2', { id: 'plots-title' }, chosen.title),
    el('div', { role: 'group', 'aria-label': 'Time range' }, choice('lately', '5 minutes'), choice('today', '24 hours')));
  const plots = el('div', { id: 'plots' },
    plot(`${count(commands)} commands per second`, 'By receiving node', linesOf(status, 1), count),
    plot('Writes', 'p99 latency until committed and durable', linesOf(status, 3), micros),
    plot('Reads', 'p99 latency at the leader', linesOf(status, 2), micros),
    plot('CPU', 'Cores in use', linesOf(status, 4), cores, 1));
  return el('section', {}, head, plots);
}
