// The commands page: command statistics, slow commands and clients.

import { el } from './dom.js';
import { bytes, count, list, micros, moment, number, span, text } from './words.js';
import { merged, reports } from './api.js';
import { section, table, withheld } from './widgets.js';

function kinds(status) {
  const add = (sum, one) => { sum.calls += one.calls; sum.us += one.us; sum.slow_us = Math.max(sum.slow_us, one.slow_us); };
  const all = merged(reports(status, 'commands'), (one) => text(one.name), add);
  if (!all.length) return el('p', { class: 'quiet' }, 'None yet.');
  const time = all.reduce((sum, one) => sum + one.us, 0);
  all.sort((a, b) => b.slow_us - a.slow_us);
  const columns = [['Command'], ['Calls', 'number'], ['Average', 'number'], ['p99', 'number'], ['Share of the time', 'number']];
  return el('div', { class: 'card' }, table(columns, all.slice(0, 12).map((one) =>
    [el('code', {}, text(one.name).toUpperCase().replace('|', ' ')), count(one.calls), micros(one.us / Math.max(one.calls, 1)), micros(one.slow_us), `${count(100 * one.us / Math.max(time, 1))} %`])));
}

function clients(status) {
  const told = status.nodes.flatMap((node) => list(node.report?.clients_by_name).map((one) => ({ ...one, address: node.address })));
  if (reports(status, 'clients_by_name').includes(null)) return withheld('CLIENT LIST');
  if (!told.length) return el('p', { class: 'quiet' }, 'None are connected.');
  told.sort((a, b) => b.waiting - a.waiting || b.count - a.count);
  const columns = [['Clients'], ['From'], ['User'], ['Connections', 'number'], ['Pending replies', 'number'], ['Last command'], ['Node', 'quiet']];
  return el('div', { class: 'card' }, table(columns, told.slice(0, 12).map((one) =>
    [text(one.name) || 'without a name', text(one.from), text(one.user), count(one.count), bytes(one.waiting),
      [el('code', {}, text(one.last).toUpperCase().replace('|', ' ')), one.idle_ms >= 1000 ? `, ${span(one.idle_ms / 1000)} ago` : ', now'], one.address])));
}

function slowCommands(status) {
  const all = status.nodes.flatMap((node) => list(node.report?.slow).map((slow) => ({ ...slow, address: node.address })));
  all.sort((a, b) => b.at_seconds - a.at_seconds);
  if (status.nodes.some((node) => node.report?.slow === null)) return withheld('SLOWLOG GET');
  if (!all.length) return el('p', { class: 'quiet' }, 'None took longer than slowlog-log-slower-than.');
  return el('div', { class: 'card' }, el('table', { class: 'stack' },
    el('thead', {}, el('tr', {}, ['Command', 'Duration', 'When', 'Client', 'Node'].map((name) => el('th', { scope: 'col' }, name)))),
    el('tbody', {}, all.slice(0, 12).map((slow) => el('tr', {},
      el('td', { class: 'wide' }, el('code', {}, text(slow.command))),
      el('td', { class: 'whole' }, el('strong', {}, micros(slow.took_us))),
      el('td', { class: 'quiet' }, number(slow.at_seconds) == null ? '' : moment(slow.at_seconds * 1000)),
      el('td', { class: 'quiet client' }, text(slow.client)),
      el('td', { class: 'quiet whole' }, slow.address))))));
}

export const commandsPage = (status) => [
  section('kinds', 'Commands by type, slowest first', kinds(status)),
  section('slow', 'Slow commands', slowCommands(status)),
  section('clients', 'Clients', clients(status)),
];
