// The tenants page: all tenants with their usage, those at a quota first. A tenant sees only itself.

import { el } from './dom.js';
import { byName, bytes, count, micros, text } from './words.js';
import { batch, call, merged, reports, request, scan, session } from './api.js';
import { badge, button, code, empty, go, link, quiet, refresh, search, section, table, withheld } from './widgets.js';

const TENANTS_A_PAGE = 50;

/// Each node counts these for its own clients.
const COUNTS = [
  ['connections', 'Connections', count],
  ['operations', 'Commands', count],
  ['cpu_us', 'CPU time', micros],
  ['bytes_in', 'In', bytes],
  ['bytes_out', 'Out', bytes],
  ['refusals', 'Refusals', count],
];

function add(sum, one) {
  for (const [field] of COUNTS) sum[field] += one[field];
  // Each replica holds the same data.
  sum.held_bytes = Math.max(sum.held_bytes, one.held_bytes);
  sum.at_limit ||= one.at_limit;
  sum.is_full ||= one.is_full;
}

const isLimited = (one) => Boolean(one.at_limit || one.is_full);

/// Returns the busiest, largest and limited tenants of all nodes, the limited ones first.
export const reportedTenants = (status) => merged(reports(status, 'tenants'), (one) => text(one.name), add)
  .sort((a, b) => isLimited(b) - isLimited(a) || b.cpu_us - a.cpu_us || byName(text(a.name), text(b.name)));

/// A throttled tenant gets no errors, so that is only a note.
export const tenantProblems = (status) => reportedTenants(status).filter(isLimited).map((one) => ({
  level: one.at_limit === 'rate' && !one.is_full ? 'note' : 'warning',
  what: `The tenant ${text(one.name)} has reached its ${one.is_full ? 'memory' : text(one.at_limit)} quota.`,
  remedy: 'Raise it with `cairn tenant set`, or ask the tenant to use less.',
}));

const row = (one) => [
  [
    link('keys', { db: `@${text(one.name)}` }, text(one.name)), ' ',
    isLimited(one) && badge(one.is_full ? 'full' : `at limit: ${text(one.at_limit)}`, 'limit'),
    one.state && one.state !== 'active' && badge(one.state, 'removed'),
  ],
  bytes(one.held_bytes),
  one.maxmemory === 0 ? 'none' : bytes(one.maxmemory),
  ...COUNTS.map(([field, , shown]) => shown(one[field])),
];

export const tenantTable = (all) => table([['Tenant'], ...['Memory', 'Limit', ...COUNTS.map(([, title]) => title)].map((title) => [title, 'number'])], all.map(row));

/// Combines a reply to CAIRN.TENANT INFO with what the nodes have `reported`.
const ofInfo = (info, reported) => ({
  connections: info.connections,
  at_limit: info['at-limit'],
  ...reported,
  ...Object.fromEntries(COUNTS.slice(1).map(([field]) => [field, info[`total-${field.replace('_', '-')}`]])),
  name: info.name,
  state: info.state,
  maxmemory: info.maxmemory,
  held_bytes: info['data-bytes'],
  is_full: info.full === 1,
});

async function allNames() {
  let [cursor, names] = ['0', []];
  while (cursor != null) {
    const [next, page] = await scan(0, 'CAIRN.TENANT', 'LIST', cursor, 'COUNT', 5000);
    [cursor, names] = [next, names.concat(page)];
  }
  return names;
}

async function listing(match, skip) {
  const status = await request('/api/status');
  if (reports(status, 'tenants').includes(null)) return withheld('CAIRN.TENANT LIST');
  const isMatch = (name) => name.toLowerCase().includes(match.toLowerCase());
  const reported = new Map(reportedTenants(status).map((one) => [text(one.name), one]).filter(([name]) => isMatch(name)));
  if (session.why_closed) {
    return [quiet("These are each node's busiest, largest and limited tenants, counted since its start. The full list needs data access. ", session.why_closed), tenantTable([...reported.values()])];
  }
  const names = [...new Set([...reported.keys(), ...(await allNames()).filter(isMatch).sort(byName)])];
  if (!names.length) return empty(match ? 'No tenant matches.' : ['There are no tenants. ', code('cairn tenant create name'), ' creates one.']);
  const page = names.slice(skip, skip + TENANTS_A_PAGE);
  const infos = await batch(page.map((name) => [0, 'CAIRN.TENANT', 'INFO', name]));
  const shown = infos.flatMap(({ value, error }, at) => (error?.startsWith('NOSUCHTENANT') ? [] : value ? ofInfo(value, reported.get(page[at])) : { name: page[at], state: error }));
  const turn = (title, to) => to >= 0 && to < names.length && button(title, () => go('tenants', { match, skip: to }));
  return [
    quiet(`${count(skip + 1)} to ${count(skip + page.length)} of ${count(names.length)}. Counters cover all nodes since the tenant was created.`),
    tenantTable(shown),
    el('div', { class: 'actions' }, turn('Previous', skip - TENANTS_A_PAGE), turn('Next', skip + TENANTS_A_PAGE), button('Refresh', refresh)),
  ];
}

export const tenantsPage = async ({ match = '', skip }) => section('tenants', 'Tenants',
  search('Part of a name', match, 'Find', (typed) => go('tenants', { match: typed.trim() })),
  el('div', { class: 'card' }, await listing(match, Number(skip) || 0)));

export const usagePage = async () => section('tenants', 'Usage', el('div', { class: 'card' }, tenantTable([ofInfo(await call(0, 'CAIRN.TENANT', 'INFO'))])));
