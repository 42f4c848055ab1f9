// The cluster page: problems, nodes and shards.

import { el } from './dom.js';
import { bytes, cores, count, list, micros, number, plural, span, text } from './words.js';
import { section, table } from './widgets.js';
import { tenantProblems } from './tenants.js';

// ---- Problems

const KINDS = { bad: 'Act now', warning: 'Warning', note: 'Note' };

/// Returns all problems, deduplicated and most severe first, each with the affected nodes.
export function problemsOf(status) {
  const found = new Map();
  const add = (problem, address) => {
    const kind = Object.hasOwn(KINDS, problem?.level) ? problem.level : 'note';
    const [what, remedy] = [text(problem?.what), text(problem?.remedy)];
    const key = kind + what + remedy;
    if (!found.has(key)) found.set(key, { kind, what, remedy, nodes: [] });
    if (address) found.get(key).nodes.push(address);
  };
  [...list(status.problems), ...tenantProblems(status)].forEach((problem) => add(problem));
  for (const node of status.nodes) list(node.report?.problems).forEach((problem) => add(problem, node.address));
  const order = Object.keys(KINDS);
  return [...found.values()].sort((a, b) => order.indexOf(a.kind) - order.indexOf(b.kind));
}

export function verdict(status, problems) {
  const of = (kind) => problems.filter((problem) => problem.kind === kind).length;
  const leader = status.nodes.find((node) => node.leads);
  const lead = leader ? `${leader.address} leads` : 'no leader';
  const who = status.is_cluster
    ? `${plural(status.nodes.length, 'node', 'nodes')}, ${status.has_majority ? lead : 'no quorum'}`
    : 'one standalone node';
  if (of('bad')) return `${plural(of('bad'), 'problem needs', 'problems need')} attention: ${who}.`;
  if (of('warning')) return `Available, with ${plural(of('warning'), 'warning', 'warnings')}: ${who}.`;
  return `All is well: ${who}.`;
}

const problemCard = ({ kind, what, remedy, nodes }) =>
  el('div', { class: `problem ${kind}` },
    el('p', {}, el('span', { class: 'kind' }, `${KINDS[kind]}. `), nodes.length ? el('strong', {}, `${nodes.join(', ')}: `) : null, what),
    el('p', {}, remedy));

// ---- Nodes

export const last = (node) => list(list(node.report?.history).at(-1));

function lagOf(node) {
  if (node.leads) return null;
  const behind = number(node.lag);
  if (behind == null) return node.answers ? 'not known here' : null;
  if (!node.answers) return behind === 0 ? 'none so far' : `${plural(behind, 'entry', 'entries')} or more`;
  const age = number(node.report?.stale_ms);
  return (behind === 0 ? 'none' : plural(behind, 'entry', 'entries')) + (age > 1000 ? `, since ${span(age / 1000)}` : '');
}

const backupAge = ({ age_ms: ms, is_continuous: isContinuous }) =>
  (number(ms) == null ? 'none' : `${span(ms / 1000)} old${isContinuous ? ', continuous' : ''}`);

function nodeCard(node, { is_cluster: isCluster, has_majority: hasMajority }) {
  const report = node.report || {};
  const memory = report.memory || {};
  const cache = report.cache || {};
  const reads = cache.keyspace_hits + cache.keyspace_misses;
  const [, commands, , , cpu] = last(node);
  const [badge, kind] = !node.answers ? ['Unreachable', 'silent']
    : node.leads && isCluster ? ['Leader', 'leads']
    : !isCluster ? ['Standalone', 'follows']
    : !hasMajority ? ['Waiting for quorum', 'follows']
    : node.is_voter ? ['Follower', 'follows'] : ['Syncing', 'follows'];
  const rows = [
    ['Lag', isCluster ? lagOf(node) : null],
    ['Silent for', node.answers || number(node.silent_ms) == null ? null : span(node.silent_ms / 1000)],
  ];
  if (node.report) {
    rows.push(
      ['Commands per second', count(commands)],
      ['Memory', `${bytes(memory.live)} of ${bytes(memory.limit)}`],
      ['Hits', reads > 0 ? `${(100 * cache.keyspace_hits / reads).toFixed(1)} %` : null],
      ['Evicted', cache.evicted_keys > 0 ? `${count(cache.evicted_keys)}, unused for ${span(cache.evicted_keys_idle_ms / cache.evicted_keys / 1000)}` : null],
      ['Read from disk', cache.paged_lookups > 0 ? `${(100 * cache.disk_lookups / cache.paged_lookups).toFixed(1)} % of lookups` : null],
      ['Disk latency, median', cache.disk_lookups > 0 ? `< ${micros(cache.disk_wait_p50_usec)}` : null],
      ['Disk latency, p99', cache.disk_lookups > 0 ? `< ${micros(cache.disk_wait_p99_usec)}` : null],
      ['Waited for memory', cache.room_waits > 0 ? `${micros(cache.room_wait_usec)} in ${plural(cache.room_waits, 'wait', 'waits')}` : null],
      ['Log', number(report.log_bytes) == null ? null : bytes(report.log_bytes)],
      ['Disk', report.disk ? `${bytes(report.disk.free)} free of ${bytes(report.disk.total)}` : null],
      ['Backup', report.backup ? backupAge(report.backup) : null],
      ['CPU cores busy', number(cpu) == null ? null : `${cores(cpu)} of ${count(report.processors)}`],
      ['Clients', count(report.clients)],
      ['Uptime', span(report.uptime_seconds)],
      ['On', `${text(report.medium)}, version ${text(report.version)}`]);
  }
  return el('article', { class: `card ${kind}` },
    el('header', {}, el('h3', {}, node.address), el('span', { class: `badge ${kind}` }, badge)),
    el('dl', {}, rows.filter(([, value]) => value != null).map(([name, value]) => el('div', {}, el('dt', {}, name), el('dd', {}, value)))),
    node.answers || !hasMajority || number(node.silent_ms) != null ? null : el('p', {}, 'The current leader has never heard from it.'),
    node.is_own ? (isCluster ? el('p', { class: 'quiet' }, 'This page comes from this node.') : null)
      : /^http:\/\//.test(node.console) ? el('p', {}, el('a', { href: node.console }, `Console of ${node.address}`)) : null);
}

// ---- Shards

function shardTable({ layout, nodes }) {
  const names = new Map(list(layout.nodes).map((node) => [node.node, text(node.address)]));
  const name = (node) => names.get(node) || text(node);
  const isSilent = (id) => nodes.some((node) => node.address === name(id) && !node.answers);
  const leader = (shard) => (2 * list(shard.nodes).filter(isSilent).length < list(shard.nodes).length ? shard.leader : null);
  // Shard 0 holds cluster metadata, and no keys once the data is sharded.
  const shards = list(layout.shards).filter((shard) => shard.shard !== 0 || shard.keys > 0);
  const slots = (shard) => number(shard.slots_held) ?? list(shard.slots).reduce((sum, run) => sum + run[1] - run[0] + 1, 0);
  const coming = shards.reduce((sum, shard) => sum + (number(shard.coming) || 0), 0);
  const end = number(layout.seconds_left) == null ? '' : `, about ${span(layout.seconds_left)}`;
  const columns = [['Shard'], ['Keys', 'number'], ['Memory', 'number'], ['Slots', 'number'], ['Leader'], ['Followers', 'quiet']];
  return el('div', { class: 'card' },
    layout.is_moving && coming ? el('p', {}, `Migrating keys: ${plural(coming, 'slot or database', 'slots and databases')} remaining.`) : null,
    layout.remaining_bytes > 0 ? el('p', {}, `Rebalancing: ${bytes(layout.remaining_bytes)} left to copy${end}.`) : null,
    layout.is_auto ? el('p', { class: 'quiet' }, 'The number of shards follows the data.') : null,
    table(columns, shards.map((shard) => [
      text(shard.shard),
      count(shard.keys),
      `${bytes(shard.bytes)} of ${bytes(shard.limit_bytes)}`,
      count(slots(shard)),
      leader(shard) ? name(shard.leader) : 'nobody',
      list(shard.nodes).filter((node) => node !== leader(shard)).map(name).join(', ')])));
}

export const clusterPage = (status) => [
  el('section', { id: 'problems', 'aria-label': 'Problems and their remedies' }, problemsOf(status).map(problemCard)),
  section('nodes', 'Nodes', status.nodes.map((node) => nodeCard(node, status))),
  status.layout && section('shards', 'Shards', shardTable(status)),
];
