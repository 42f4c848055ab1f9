'use strict';
// The console. Every two seconds it asks the node how the cluster is, makes the page anew in memory, and
// changes only what differs: focus, selection and what a screen reader is reading stay where they are.
// Whatever comes from outside becomes text, never markup.

const EVERY_MS = 2000;
/// What the plots may show: a field of the reports, how far it goes back, at least and at most, and between two points.
const SPANS = {
  lately: { field: 'history', title: 'The last five minutes', least: 60 * 1000, most: 5 * 60 * 1000, step: 2000 },
  today: { field: 'day', title: 'The last 24 hours', least: 60 * 60 * 1000, most: 24 * 60 * 60 * 1000, step: 5 * 60 * 1000 },
};
let chosen = SPANS.lately;
const SVG = 'http://www.w3.org/2000/svg';

const find = (id) => document.getElementById(id);
const list = (value) => (Array.isArray(value) ? value : []);
const number = (value) => (Number.isFinite(value) ? value : null);
const text = (value) => (value == null ? '' : String(value));

// ---- Elements

function make(create, name, attributes, children) {
  const element = create(name);
  for (const [key, value] of Object.entries(attributes || {})) {
    if (value != null) element.setAttribute(key, value);
  }
  element.append(...children.flat().filter((child) => child != null));
  return element;
}
const el = (name, attributes, ...children) => make((n) => document.createElement(n), name, attributes, children);
const svg = (name, attributes, ...children) => make((n) => document.createElementNS(SVG, n), name, attributes, children);

/// Makes `old` equal to `wanted`, touching only what differs.
function change(old, wanted) {
  if (old.nodeType !== wanted.nodeType || old.nodeName !== wanted.nodeName) return old.replaceWith(wanted);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== wanted.data) old.data = wanted.data;
    return;
  }
  for (const { name } of [...old.attributes]) if (!wanted.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const [before, after] = [[...old.childNodes], [...wanted.childNodes]];
  after.forEach((child, at) => (before[at] ? change(before[at], child) : old.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
}

function fill(id, ...children) {
  const old = find(id);
  const wanted = old.cloneNode(false);
  wanted.append(...children.flat().filter((child) => child != null));
  change(old, wanted);
}

/// A table of cells by columns, each a title and a class. On a phone each cell has its title beside it.
function table(columns, rows) {
  const cell = (content, at) => {
    const [title, kind] = columns[at];
    return el(at ? 'td' : 'th', { class: kind, 'data-name': title, scope: at ? null : 'row' }, el('span', {}, content));
  };
  return el('table', { class: 'stack named' },
    el('thead', {}, el('tr', {}, columns.map(([title, kind]) => el('th', { scope: 'col', class: kind }, title)))),
    el('tbody', {}, rows.map((cells) => el('tr', {}, cells.map(cell)))));
}

// ---- Words

const count = (value) => (number(value) == null ? '–' : Math.round(value).toLocaleString('en'));
const plural = (n, one, many) => `${count(n)} ${n === 1 ? one : many}`;

function scaled(value, units) {
  if (number(value) == null) return '–';
  const [size, unit] = units.find(([size]) => value >= size) || units[units.length - 1];
  const shown = value / size;
  return `${shown.toLocaleString('en', { maximumSignificantDigits: shown >= 1000 ? 4 : 3 })} ${unit}`;
}
const bytes = (value) => scaled(value, [[2 ** 40, 'TiB'], [2 ** 30, 'GiB'], [2 ** 20, 'MiB'], [2 ** 10, 'KiB'], [1, 'bytes']]);
const cores = (value) => (number(value) == null ? '–' : value.toLocaleString('en', { maximumFractionDigits: 2 }));
const micros = (value) => scaled(value, [[1e6, 's'], [1e3, 'ms'], [1, 'µs']]);

function span(seconds) {
  if (number(seconds) == null) return '–';
  if (seconds < 1) return 'a moment';
  const units = [[86400, 'day'], [3600, 'hour'], [60, 'minute'], [1, 'second']];
  const [size, unit] = units.find(([size]) => seconds >= size) || [1, 'second'];
  const n = Math.floor(seconds / size);
  return `${n} ${unit}${n === 1 ? '' : 's'}`;
}

function moment(ms) {
  const [at, now] = [new Date(ms), new Date()];
  return at.toDateString() === now.toDateString() ? at.toLocaleTimeString() : at.toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' });
}

// ---- What is wrong

const KINDS = { bad: 'Act now', warning: 'Warning', note: 'Note' };

/// The problems of all, the worst first, each once with the nodes that have it.
function problemsOf(status) {
  const found = new Map();
  const add = (problem, address) => {
    const kind = Object.hasOwn(KINDS, problem?.level) ? problem.level : 'note';
    const [what, remedy] = [text(problem?.what), text(problem?.remedy)];
    const key = kind + what + remedy;
    if (!found.has(key)) found.set(key, { kind, what, remedy, nodes: [] });
    if (address) found.get(key).nodes.push(address);
  };
  list(status.problems).forEach((problem) => add(problem));
  for (const node of status.nodes) list(node.report?.problems).forEach((problem) => add(problem, node.address));
  const order = Object.keys(KINDS);
  return [...found.values()].sort((a, b) => order.indexOf(a.kind) - order.indexOf(b.kind));
}

function verdict(status, problems) {
  const of = (kind) => problems.filter((problem) => problem.kind === kind).length;
  const leader = status.nodes.find((node) => node.leads);
  const who = status.is_cluster
    ? `${plural(status.nodes.length, 'node', 'nodes')}, ${leader ? `${leader.address} leads` : 'nobody leads'}`
    : 'one node, alone';
  if (of('bad')) return `${plural(of('bad'), 'thing needs', 'things need')} you now: ${who}.`;
  if (of('warning')) return `It works, with ${plural(of('warning'), 'warning', 'warnings')}: ${who}.`;
  return `All is well: ${who}.`;
}

const problemCard = ({ kind, what, remedy, nodes }) =>
  el('div', { class: `problem ${kind}` },
    el('p', {}, el('span', { class: 'kind' }, `${KINDS[kind]}. `), nodes.length ? el('strong', {}, `${nodes.join(', ')}: `) : null, what),
    el('p', {}, remedy));

// ---- Nodes

const last = (node) => list(list(node.report?.history).at(-1));

function lagOf(node) {
  if (node.leads) return null;
  const behind = number(node.lag);
  if (behind == null) return node.answers ? 'not known here' : null;
  if (!node.answers) return behind === 0 ? 'none so far' : `${plural(behind, 'entry', 'entries')} or more`;
  const age = number(node.report?.stale_ms);
  return (behind === 0 ? 'none' : plural(behind, 'entry', 'entries')) + (age > 1000 ? `, since ${span(age / 1000)}` : '');
}

function nodeCard(node, isCluster) {
  const report = node.report || {};
  const memory = report.memory || {};
  const cache = report.cache || {};
  const reads = cache.keyspace_hits + cache.keyspace_misses;
  const [, commands, , , cpu] = last(node);
  const [badge, kind] = !node.answers ? ['Does not answer', 'silent']
    : node.leads && isCluster ? ['Leads', 'leads']
    : !isCluster ? ['Alone', 'follows']
    : node.is_voter ? ['Follows', 'follows'] : ['Being filled', 'follows'];
  const rows = [
    ['Lag', isCluster ? lagOf(node) : null],
    ['Silent for', node.answers || number(node.silent_ms) == null ? null : span(node.silent_ms / 1000)],
  ];
  if (node.report) {
    rows.push(
      ['Commands a second', count(commands)],
      ['Memory', `${bytes(memory.live)} of ${bytes(memory.limit)}`],
      ['Hits', reads > 0 ? `${(100 * cache.keyspace_hits / reads).toFixed(1)} %` : null],
      ['Evicted', cache.evicted_keys > 0 ? `${count(cache.evicted_keys)}, unused for ${span(cache.evicted_keys_idle_ms / cache.evicted_keys / 1000)}` : null],
      ['Waited for room', cache.room_waits > 0 ? `${micros(cache.room_wait_usec)} in ${plural(cache.room_waits, 'wait', 'waits')}` : null],
      ['Log', number(report.log_bytes) == null ? null : bytes(report.log_bytes)],
      ['Disk', report.disk ? `${bytes(report.disk.free)} free of ${bytes(report.disk.total)}` : null],
      ['Processors busy', number(cpu) == null ? null : `${cores(cpu)} of ${count(report.processors)}`],
      ['Clients', count(report.clients)],
      ['Running for', span(report.uptime_seconds)],
      ['On', `${text(report.medium)}, version ${text(report.version)}`]);
  }
  return el('article', { class: `card ${kind}` },
    el('header', {}, el('h3', {}, node.address), el('span', { class: `badge ${kind}` }, badge)),
    el('dl', {}, rows.filter(([, value]) => value != null).map(([name, value]) => el('div', {}, el('dt', {}, name), el('dd', {}, value)))),
    node.answers || number(node.silent_ms) != null ? null : el('p', {}, 'The node that leads now has never heard from it.'),
    node.is_own ? (isCluster ? el('p', { class: 'quiet' }, 'This page comes from this node.') : null)
      : /^http:\/\//.test(node.console) ? el('p', {}, el('a', { href: node.console }, `Console of ${node.address}`)) : null);
}

// ---- Shards

function shardTable(layout) {
  const names = new Map(list(layout.nodes).map((node) => [node.node, text(node.address)]));
  const name = (node) => names.get(node) || text(node);
  // The first one holds what all nodes must know, and no keys once these are spread.
  const shards = list(layout.shards).filter((shard) => shard.shard !== 0 || shard.keys > 0);
  const slots = (shard) => list(shard.slots).reduce((sum, run) => sum + run[1] - run[0] + 1, 0);
  const coming = shards.reduce((sum, shard) => sum + (number(shard.coming) || 0), 0);
  const columns = [['Shard'], ['Keys', 'number'], ['Memory', 'number'], ['Slots', 'number'], ['Led by'], ['Also on', 'quiet']];
  return el('div', { class: 'card' },
    layout.is_moving ? el('p', {}, `Keys are on their way: of ${plural(coming, 'slot or database', 'slots and databases')} not all have arrived.`) : null,
    table(columns, shards.map((shard) => [
      text(shard.shard),
      count(shard.keys),
      `${bytes(shard.bytes)} of ${bytes(shard.limit_bytes)}`,
      count(slots(shard)),
      shard.leader ? name(shard.leader) : 'nobody',
      list(shard.nodes).filter((node) => node !== shard.leader).map(name).join(', ')])));
}

// ---- Plots

const WIDE = 360, HIGH = 150, LEFT = 52, BOTTOM = 18, TOP = 8;

/// What nodes told before they fell silent: their lines end where they did.
const remembered = new Map();

function linesOf(status, field) {
  return status.nodes.map((node, at) => {
    const points = list(node.report?.[chosen.field]).filter((point) => Array.isArray(point) && number(point[0]) != null);
    const name = `${chosen.field} ${node.node}`;
    if (points.length) remembered.set(name, points);
    const told = remembered.get(name) || [];
    // A clock that is off must not move the line out of the picture.
    const off = points.length ? status.now_ms - points.at(-1)[0] : 0;
    const shift = Math.abs(off) > 2 * chosen.step + 1000 ? off : 0;
    return { address: node.address, style: `s${at % 7}`, answers: node.answers,
      points: told.map((point) => [point[0] + shift - status.now_ms, number(point[field])]).filter(([x]) => x >= -chosen.most) };
  });
}

/// A round number that is not below the highest value.
function ceiling(highest) {
  const power = 10 ** Math.floor(Math.log10(highest || 1));
  return [1, 2, 5, 10].map((step) => step * power).find((top) => top >= highest) || 10 * power;
}

function plot(title, explanation, all, words, least = 10) {
  const lines = all.filter((line) => line.points.some(([, value]) => value != null));
  const values = lines.flatMap((line) => line.points.map(([, y]) => y).filter((y) => y != null));
  const top = ceiling(Math.max(...values, least));
  // Of a cluster that has just begun, what there is fills the picture.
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
      el('thead', {}, el('tr', {}, el('th', { scope: 'col' }, 'Node'), el('th', { scope: 'col', class: 'number' }, 'Now'), el('th', { scope: 'col', class: 'number' }, 'Highest'))),
      el('tbody', {}, lines.map(row))));
}

// ---- Memory, slow commands, snapshots

function memory(report) {
  const { limit, live, snapshots, dead, used, policy, mapped, artifacts } = report?.memory || {};
  const sum = (live || 0) + (snapshots || 0) + (dead || 0);
  const parts = [
    ['live', 'Data and their indexes', live || 0],
    ['kept', 'Held by snapshots alone', snapshots || 0],
    ['dead', 'Free in a moment', dead || 0],
    ['loose', 'Gaps between blocks', Math.max(0, (used || 0) - sum)],
  ];
  const taken = parts.reduce((all, [, , size]) => all + size, 0);
  parts.push(['free', 'Free', Math.max(0, (limit || 0) - taken)]);
  const whole = Math.max(limit || 0, taken, 1);
  const databases = list(report?.databases).map(({ db, keys, expiring }) =>
    el('tr', {}, el('th', { scope: 'row' }, `Database ${text(db)}`), el('td', { class: 'number' }, count(keys)), el('td', { class: 'number' }, count(expiring))));
  const beside = [
    [`Artifacts, hot: ${count(artifacts?.hot?.files)}`, artifacts?.hot?.bytes],
    [`Artifacts, cold: ${count(artifacts?.cold?.files)}`, artifacts?.cold?.bytes],
    ['Artifacts being written or fetched', artifacts?.drafts],
    ['Copies of values that clients map', mapped],
  ].filter(([, size]) => size > 0);
  const bar = el('div', { class: 'bar', 'aria-hidden': 'true' }, parts.map(([name, , size]) => el('span', { class: name, 'data-share': (100 * size / whole).toFixed(2) })));
  return el('div', { class: 'card' },
    el('p', {}, `${bytes(live)} of ${bytes(limit)} (${Math.round(100 * (live || 0) / (limit || 1))} %). `,
      el('span', { class: 'quiet' }, policy === 'noeviction' ? 'When it is full, writes are refused.' : `When it is full, keys go: ${text(policy)}.`)),
    bar,
    el('div', { class: 'two' },
      el('table', {}, el('tbody', {}, parts.map(([name, words, size]) =>
        el('tr', {}, el('th', { scope: 'row' }, el('span', { class: `part ${name}`, 'aria-hidden': 'true' }), words), el('td', { class: 'number' }, bytes(size)))))),
      databases.length ? el('table', {},
        el('thead', {}, el('tr', {}, el('th', { scope: 'col' }, 'Keys'), el('th', { scope: 'col', class: 'number' }, 'All'), el('th', { scope: 'col', class: 'number' }, 'Expiring'))),
        el('tbody', {}, databases)) : el('p', { class: 'quiet' }, 'There are no keys.')),
    ...(beside.length ? [table([['Beside the pool'], ['Size', 'number']], beside.map(([words, size]) => [words, bytes(size)]))] : []));
}

const reports = (status, field) => status.nodes.map((node) => node.report?.[field]);

/// Adds up what nodes tell of things with the same name.
function merged(lists, same, add) {
  const all = new Map();
  for (const one of lists.flatMap(list).filter((one) => one instanceof Object)) {
    const key = same(one);
    if (all.has(key)) add(all.get(key), one);
    else all.set(key, { ...one });
  }
  return [...all.values()];
}

function holders(status) {
  const told = reports(status, 'holders');
  if (told.includes(null)) return withheld('SCAN', ' and ', 'MEMORY USAGE', ' on all keys');
  const add = (sum, one) => { sum.keys += one.keys; sum.bytes += one.bytes; };
  const beginnings = merged(told.map((one) => one?.beginnings), (one) => text(one.name), add);
  const largest = merged(told.map((one) => one?.largest), (one) => `${one.db} ${one.key}`, () => {});
  const families = merged(told.map((one) => one?.databases), (one) => text(one.db), () => {});
  const sum = (field) => told.reduce((all, one) => all + (number(one?.[field]) || 0), 0);
  const heaviest = (all) => all.sort((a, b) => b.bytes - a.bytes).slice(0, 12);
  if (!sum('all')) return el('p', { class: 'quiet' }, 'There are no keys.');
  const seen = sum('seen') < sum('all')
    ? `Estimated from ${count(sum('seen'))} of ${count(sum('all'))} keys so far; more are looked at while this page is open.`
    : `Of all ${count(sum('all'))} keys.`;
  return el('div', { class: 'card' }, el('p', { class: 'quiet' }, seen), el('div', { class: 'two' },
    table([['Keys that begin with'], ['Keys', 'number'], ['Memory', 'number']], heaviest(beginnings).map((one) =>
      [one.name ? el('code', {}, `${text(one.name)}…`) : 'anything else', count(one.keys), bytes(one.bytes)])),
    table([['Largest keys'], ['Type', 'whole'], ['Database', 'number'], ['Memory', 'number']], heaviest(largest).map((one) =>
      [el('code', {}, text(one.key)), text(one.type), text(one.db), bytes(one.bytes)]))),
  ...(families.length ? [table([['Largest databases'], ['Keys', 'number'], ['Snapshots and branches', 'number'], ['Memory', 'number'], ['Limit', 'number']],
    heaviest(families).map((one) => [text(one.db), count(one.keys), count(one.relatives), bytes(one.bytes), one.limit_bytes ? bytes(one.limit_bytes) : 'none']))] : []));
}

function kinds(status) {
  const add = (sum, one) => { sum.calls += one.calls; sum.us += one.us; sum.slow_us = Math.max(sum.slow_us, one.slow_us); };
  const all = merged(reports(status, 'commands'), (one) => text(one.name), add);
  if (!all.length) return el('p', { class: 'quiet' }, 'None yet.');
  const time = all.reduce((sum, one) => sum + one.us, 0);
  all.sort((a, b) => b.slow_us - a.slow_us);
  const columns = [['Command'], ['Calls', 'number'], ['On average', 'number'], ['99 of 100 within', 'number'], ['Share of the time', 'number']];
  return el('div', { class: 'card' }, table(columns, all.slice(0, 12).map((one) =>
    [el('code', {}, text(one.name).toUpperCase().replace('|', ' ')), count(one.calls), micros(one.us / Math.max(one.calls, 1)), micros(one.slow_us), `${count(100 * one.us / Math.max(time, 1))} %`])));
}

function clients(status) {
  const told = status.nodes.flatMap((node) => list(node.report?.clients_by_name).map((one) => ({ ...one, address: node.address })));
  if (reports(status, 'clients_by_name').includes(null)) return withheld('CLIENT LIST');
  if (!told.length) return el('p', { class: 'quiet' }, 'None are connected.');
  told.sort((a, b) => b.waiting - a.waiting || b.count - a.count);
  const columns = [['Clients'], ['From'], ['User'], ['Connections', 'number'], ['Replies that wait', 'number'], ['Last asked'], ['Node', 'quiet']];
  return el('div', { class: 'card' }, table(columns, told.slice(0, 12).map((one) =>
    [text(one.name) || 'without a name', text(one.from), text(one.user), count(one.count), bytes(one.waiting),
      [el('code', {}, text(one.last).toUpperCase().replace('|', ' ')), one.idle_ms >= 1000 ? `, ${span(one.idle_ms / 1000)} ago` : ', now'], one.address])));
}

/// Says who may see something: commands, and words between them.
const withheld = (...words) => el('p', { class: 'quiet' }, 'Shown to users who may execute ', words.map((word) => (/^[A-Z]/.test(word) ? el('code', {}, word) : word)), '.');

function slowCommands(status) {
  const all = status.nodes.flatMap((node) => list(node.report?.slow).map((slow) => ({ ...slow, address: node.address })));
  all.sort((a, b) => b.at_seconds - a.at_seconds);
  if (status.nodes.some((node) => node.report?.slow === null)) return withheld('SLOWLOG GET');
  if (!all.length) return el('p', { class: 'quiet' }, 'None took longer than slowlog-log-slower-than.');
  return el('div', { class: 'card' }, el('table', { class: 'stack' },
    el('thead', {}, el('tr', {}, ['Command', 'Took', 'When', 'Client', 'Node'].map((name) => el('th', { scope: 'col' }, name)))),
    el('tbody', {}, all.slice(0, 12).map((slow) => el('tr', {},
      el('td', { class: 'wide' }, el('code', {}, text(slow.command))),
      el('td', { class: 'whole' }, el('strong', {}, micros(slow.took_us))),
      el('td', { class: 'quiet' }, number(slow.at_seconds) == null ? '' : moment(slow.at_seconds * 1000)),
      el('td', { class: 'quiet client' }, text(slow.client)),
      el('td', { class: 'quiet whole' }, slow.address))))));
}

function snapshotList(status, report) {
  // Where the data are spread, each node knows its part, and the status has the sum.
  const all = list(status.snapshots ?? report?.snapshots);
  if (report?.snapshots === null) return withheld('CAIRN.SNAPSHOT LIST');
  if (!all.length) return el('p', { class: 'quiet' }, 'None. ', el('code', {}, 'CAIRN.SNAPSHOT CREATE name'), ' keeps this moment of the data, to go back to.');
  return el('div', { class: 'card' }, el('table', {},
    el('thead', {}, el('tr', {}, el('th', { scope: 'col' }, 'Name'), el('th', { scope: 'col' }, 'Taken'), el('th', { scope: 'col', class: 'number' }, 'Data then'))),
    el('tbody', {}, all.map((one) => el('tr', {},
      el('th', { scope: 'row' }, text(one.name)), el('td', {}, number(one.taken_ms) == null ? '' : moment(one.taken_ms)), el('td', { class: 'number' }, bytes(one.live)))))));
}

// ---- The page

let shown = null;

function show(status) {
  shown = status;
  status.nodes = list(status.nodes).sort((a, b) => text(a.address).localeCompare(text(b.address), 'en', { numeric: true }));
  const problems = problemsOf(status);
  const own = status.nodes.find((node) => node.is_own)?.report;
  fill('verdict', verdict(status, problems));
  fill('updated', `As of ${new Date().toLocaleTimeString()}`);
  fill('problems', problems.map(problemCard));
  fill('nodes', status.nodes.map((node) => nodeCard(node, status.is_cluster)));
  find('shards-section').hidden = !status.layout;
  if (status.layout) fill('shards', shardTable(status.layout));
  const commands = status.nodes.reduce((sum, node) => sum + (number(last(node)[1]) || 0), 0);
  fill('plots-title', chosen.title);
  fill('plots',
    plot(`${count(commands)} commands a second`, 'By the node that clients sent them to', linesOf(status, 1), count),
    plot('Writes', '99 of 100 were agreed on and safe within', linesOf(status, 3), micros),
    plot('Reads', '99 of 100 were answered within, by the leader', linesOf(status, 2), micros),
    plot('Processors', 'How many the node kept busy', linesOf(status, 4), cores, 1));
  fill('memory', memory(own));
  // A style in an attribute is what the page's policy forbids; one set by this script is not.
  for (const part of document.querySelectorAll('[data-share]')) part.style.width = `${part.dataset.share}%`;
  fill('holders', holders(status));
  fill('kinds', kinds(status));
  fill('slow', slowCommands(status));
  fill('clients', clients(status));
  fill('snapshots', snapshotList(status, own));
  find('main').hidden = false;
  const urgent = problems.filter((problem) => problem.kind !== 'note').length;
  document.title = urgent ? `(${urgent}) Cairn` : 'Cairn';
}

for (const [id, spanned] of Object.entries(SPANS)) {
  find(id).addEventListener('click', () => {
    chosen = spanned;
    for (const other of Object.keys(SPANS)) find(other).setAttribute('aria-pressed', String(other === id));
    if (shown) show(shown);
  });
}

let answeredAt = null;

async function ask() {
  try {
    const answer = await fetch('/api/status', { signal: AbortSignal.timeout(8000), cache: 'no-store' });
    if (!answer.ok) throw new Error(answer.status === 401 ? 'It wants a password: load this page again.' : await answer.text());
    show(await answer.json());
    answeredAt = new Date();
  } catch (error) {
    const why = error instanceof TypeError || error.name === 'TimeoutError' ? 'Is it down?' : text(error.message);
    const since = answeredAt ? ` What you see is of ${answeredAt.toLocaleTimeString()}.` : '';
    fill('verdict', `This node does not answer. ${why}${since}`);
    fill('updated', '');
    document.title = '(!) Cairn';
  }
}

async function keepAsking() {
  for (;;) {
    if (!document.hidden) await ask();
    await new Promise((resolve) => setTimeout(resolve, EVERY_MS));
  }
}
document.addEventListener('visibilitychange', () => { if (!document.hidden) ask(); });
keepAsking();
