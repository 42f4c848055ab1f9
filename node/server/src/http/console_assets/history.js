// The history page. Each database or branch is a line with its current state at the top. Snapshots are points on the
// line, and branches fork from where they were created.

import { el } from './dom.js';
import { bytes, count, moment, plural } from './words.js';
import { badge, button, facts, go, link, quiet, some } from './widgets.js';
import { BRANCHES_A_PAGE, loadFamily } from './family.js';

/// Attaches each line's snapshots and branches as `events`, newest first. Returns the root lines.
function arrange(family, isWhole) {
  const states = new Map(family.map((one) => [one.db, { ...one, events: [] }]));
  const roots = [];
  for (const one of states.values()) {
    const origin = states.get(one.origin);
    const isOfSnapshot = origin?.kind === 'snapshot';
    const line = states.get(isOfSnapshot ? origin.origin : origin?.db ?? one['merges-into']);
    one.from = origin?.title ?? (isWhole ? 'a state that is gone' : 'an earlier state');
    one.anchor = isOfSnapshot ? origin : one;
    (line && line !== one ? line.events : roots).push(one);
  }
  // Database numbers increase, so they break ties within a millisecond.
  for (const { events } of states.values()) events.sort((a, b) => b.anchor['made-ms'] - a.anchor['made-ms'] || b.anchor.db - a.anchor.db || b.db - a.db);
  return roots;
}

/// The older of two states belongs on the left, and a branch on the right of its origin.
const olderFirst = (a, b) => (b.kind === 'snapshot') - (a.kind === 'snapshot') || a.db - b.db;

function pager({ id: db, branches: { length } }, skip) {
  const end = Math.min(skip + BRANCHES_A_PAGE, length);
  return facts(`Branches ${count(skip + 1)} to ${count(end)} of ${count(length)}`,
    skip > 0 && link('history', { db, skip: Math.max(skip - BRANCHES_A_PAGE, 0) }, 'Newer'),
    end < length && link('history', { db, skip: end }, 'Older'));
}

export async function historyPage(state, params) {
  const skip = params.skip > 0 && params.skip < state.branches?.length ? Math.floor(params.skip) : 0;
  const family = await loadFamily(state, skip);
  const isWhole = !skip && state.branches.length <= BRANCHES_A_PAGE;
  let ticked = [];
  const compare = button('Compare', () => {
    const [from, to] = ticked.map(({ one }) => one).sort(olderFirst);
    go('compare', { db: to.id, from: from.db });
  }, 'primary');
  compare.disabled = true;

  function tick(one, box) {
    ticked = [...ticked, { one, box }].filter((it) => it.box.checked);
    if (ticked.length > 2) ticked.shift().box.checked = false;
    compare.disabled = ticked.length < 2;
  }

  const point = (one) => el('div', { class: `point ${one.kind}`, 'aria-current': one.db === state.db },
    el('div', {}, link('keys', { db: one.id }, one.title), ' ', badge(one.kind, one.kind),
      facts(one.kind === 'branch' && `from ${one.from}`, one.kind === 'database' ? 'now' : moment(one['made-ms']), plural(one.keys, 'key', 'keys'), bytes(one.bytes))),
    el('input', { type: 'checkbox', 'aria-label': `Compare ${one.title}`, onchange: (event) => tick(one, event.target) }));
  const line = (one) => el('div', { class: 'line', role: 'group', 'aria-label': one.title },
    point(one), some(one.events, (event) => (event.kind === 'snapshot' ? point(event) : line(event))));

  return [
    el('div', { class: 'toolbar' }, quiet(family.length > 1 ? 'The newest is at the top. Tick any two to compare them.' : 'There are no snapshots or branches yet.'), compare),
    !isWhole && pager(state, skip),
    el('div', { id: 'graph', class: 'card' }, arrange(family, isWhole).map(line)),
  ];
}
