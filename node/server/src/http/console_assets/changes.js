// Buttons that modify a database. Each asks for confirmation.

import { el, put } from './dom.js';
import { count, encode, plural, readable } from './words.js';
import { may, session, write } from './api.js';
import { button, code, confirm, go, later, quiet, some } from './widgets.js';

const nameField = () => el('label', {}, 'Name', el('input', { name: 'name', required: true, autocomplete: 'off', autocapitalize: 'none' }));

/// Tenants' families have the highest numbers. Their limit rejects a snapshot instead of dropping the oldest.
const isOfTenant = (state) => session.is_tenant || state.db % 2 ** 32 >= 3 * 2 ** 30;
const keepNote = (state) => (isOfTenant(state) ? ` There can be up to ${state.keep}.` : ` Only the newest ${state.keep} are kept.`);

const snapshot = (state) => confirm({
  title: `Take a snapshot of ${state.title}?`,
  body: [el('p', {}, 'You can compare with it, and roll back to it.', state.keep > 0 && keepNote(state)), nameField()],
  action: 'Take snapshot',
  async act({ name }) {
    await write(state.id, 'CAIRN.DB', 'SNAPSHOT', encode(name));
    go('history', { db: state.id });
  },
});

/// Snapshots are addressed by number, since a name may have been reused after the page was loaded.
const byNumber = (db, ...words) => write(db, 'CAIRN.DB', ...words).catch((error) => {
  throw error.message.startsWith('NOSUCHDB') ? new Error('It was dropped or replaced meanwhile, so nothing was changed. Choose another in the history.') : error;
});

const branch = (state) => confirm({
  title: `Make a branch of ${state.title}?`,
  body: [el('p', {}, 'It begins with the same keys and indexes, and shares their memory.'), nameField()],
  action: 'Make branch',
  async act({ name }) {
    go('history', { db: await byNumber(state.id, 'BRANCH', 'NAME', encode(name)) });
  },
});

const rollback = (state, origin) => confirm({
  title: `Roll ${origin.title} back to ${state.title}?`,
  body: el('p', {}, 'All changes since then are lost, unless a later snapshot has them. Snapshots and branches are kept.'),
  action: 'Roll back',
  isDangerous: true,
  async act() {
    await byNumber(origin.id, 'ADOPT', state.id);
    go('keys', { db: origin.id });
  },
});

const drop = (state, origin) => confirm({
  title: `Drop the snapshot ${state.title}?`,
  body: el('p', {}, `${origin.title} keeps its keys, and can no longer roll back to this snapshot.`),
  action: 'Drop',
  isDangerous: true,
  async act() {
    await byNumber(state.id, 'FORGET');
    go('history', { db: origin.id });
  },
});

const forget = (state, origin) => confirm({
  title: `Forget ${state.title}?`,
  body: el('p', {}, 'The branch and its snapshots are deleted. Changes that were not merged are lost.'),
  action: 'Forget',
  isDangerous: true,
  async act() {
    await write(state.id, 'CAIRN.DB', 'FORGET');
    go(origin ? 'history' : 'databases', { db: origin?.id });
  },
});

const conflict = ([key, kind, part, label]) => quiet(label && `${label[0]} `, code(readable(label?.[1] ?? key)), part != null && [` ${kind} `, code(readable(part))]);

function merge(state, origin) {
  // With DECODED, LangGraph's threads and items merge as in `cairn db merge`.
  const run = (...options) => write(origin.id, 'CAIRN.DB', 'MERGE', state.id, ...options.filter(Boolean), 'DECODED');
  const preview = (winner) => later(async () => {
    const told = await run('DRYRUN', winner);
    return [
      el('p', {}, `Keys of ${origin.title}: ${count(told.added)} added, ${count(told.changed)} changed, ${count(told.removed)} removed.`),
      told['conflict-count'] > 0 && el('div', { class: 'problem warning' },
        el('strong', {}, plural(told['conflict-count'], 'conflict', 'conflicts')), some(told.conflicts, conflict, 5)),
    ];
  });
  const outcome = el('div', {}, preview());
  const winners = [['', 'Merge nothing'], ['OURS', `${origin.title} wins`], ['THEIRS', `${state.title} wins`]];
  confirm({
    title: `Merge ${state.title} into ${origin.title}?`,
    body: [outcome, el('label', {}, 'In a conflict', el('select', { name: 'winner', onchange: (event) => put(outcome, preview(event.target.value)) },
      winners.map(([value, words]) => el('option', { value }, words))))],
    action: 'Merge',
    async act({ winner }) {
      await run(winner);
      go('keys', { db: origin.id });
    },
  });
}

/// The buttons for a state. `origin` is the database of a snapshot, or the one into which a branch merges.
export function changeButtons(state, origin) {
  const [isSnapshot, isBranch] = [state.kind === 'snapshot', state.kind === 'branch'];
  const all = [
    ['snapshot', 'Snapshot…', snapshot, !isSnapshot],
    ['branch', 'Branch…', branch, true],
    ['merge', 'Merge…', merge, isBranch && origin],
    ['forget', 'Forget…', forget, isBranch],
    ['adopt', 'Roll back…', rollback, isSnapshot],
    ['forget', 'Drop…', drop, isSnapshot],
  ];
  return all.map(([command, title, ask, applies]) => applies && may(`cairn.db|${command}`) && button(title, () => ask(state, origin)));
}
