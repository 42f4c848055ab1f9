// The tenants page: usage, and which tenants have reached a quota.

import { el } from './dom.js';
import { byName, bytes, count, micros, text } from './words.js';
import { merged, reports } from './api.js';
import { badge, code, link, quiet, section, table, withheld } from './widgets.js';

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
}

const row = (one) => [
  [link('keys', { db: `@${text(one.name)}` }, text(one.name)), ' ', one.at_limit ? badge(`at limit: ${text(one.at_limit)}`, 'limit') : ''],
  bytes(one.held_bytes),
  one.maxmemory ? bytes(one.maxmemory) : 'none',
  ...COUNTS.map(([field, , shown]) => shown(one[field])),
];

function accounts(status) {
  const told = reports(status, 'tenants');
  if (told.includes(null)) return withheld('CAIRN.TENANT LIST');
  const all = merged(told, (one) => text(one.name), add);
  if (!all.length) return quiet('No tenant has been active. ', code('cairn tenant create name'), ' creates one.');
  all.sort((a, b) => !a.at_limit - !b.at_limit || b.cpu_us - a.cpu_us || byName(text(a.name), text(b.name)));
  const figures = ['Memory', 'Limit', ...COUNTS.map(([, title]) => title)].map((title) => [title, 'number']);
  return el('div', { class: 'card' },
    quiet('Each node reports its busiest and largest tenants, and those at a limit. ', code('cairn tenant info name'), ' shows the full usage of any tenant.'),
    table([['Tenant'], ...figures], all.map(row)));
}

export const tenantsPage = (status) => [section('tenants', 'Tenants', accounts(status))];
