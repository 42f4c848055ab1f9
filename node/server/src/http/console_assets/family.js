// A state is a database, branch or snapshot: its CAIRN.DB INFO map, plus a display `title` and an `id` for commands.
// Branches and snapshots are identified by number, because names can be reused.

import { encode, readable } from './words.js';
import { batch, call, session } from './api.js';

/// Database numbers in a family share their low 32 bits.
const FAMILIES = 2 ** 32;
/// Each INFO lists all of the family's branches. This many INFOs fit in one response, even with the longest names.
const BRANCHES_AT_ONCE = 12;
/// For the same reason, an INFO of every branch would take quadratic time.
export const BRANCHES_A_PAGE = 20;

const titled = (info) => ({ id: String(info.db), ...info, title: readable(info.name ?? '') || `${info.kind === 'branch' ? 'Branch' : 'Database'} ${info.db}` });

export async function loadState(db) {
  const [{ value: info, error }] = await batch([[db, 'CAIRN.DB', 'INFO']]);
  if (error?.startsWith('NOSUCHDB')) throw new Error(error);
  // Keys are still readable if INFO fails, as it does without permission or in a sharded database 0.
  if (error) return titled({ db, error, name: db === '0' ? encode(session.home ?? '') : null });
  if (info.kind === 'database') return titled({ ...info, id: db, name: info.name || (/\D/.test(db) ? encode(db) : '') });
  if (info.kind === 'branch') return titled(info);
  const snapshots = await call(info.origin, 'CAIRN.DB', 'SNAPSHOTS');
  return titled({ ...info, name: snapshots.find((one) => one.db === info.db)?.name });
}

/// Loads the given databases and branches that still exist, each followed by its snapshots.
async function withSnapshots(ids) {
  const told = await batch(ids.flatMap((db) => [[db, 'CAIRN.DB', 'INFO'], [db, 'CAIRN.DB', 'SNAPSHOTS']]));
  return ids.flatMap((id, at) => {
    const [info, snapshots] = told.slice(2 * at);
    const error = info.error ?? snapshots.error;
    if (error?.startsWith('NOSUCHDB')) return [];
    if (error) throw new Error(error);
    return [{ ...info.value, id: String(id) }, ...snapshots.value.map((one) => ({ ...one, kind: 'snapshot', origin: info.value.db }))].map(titled);
  });
}

/// Loads a family's database, a page of its branches (skipping the newest `skip`) and `state`, each with its snapshots
/// and its merge target.
export async function loadFamily(state, skip = 0) {
  if (state.error) throw new Error(state.error);
  const isDatabase = state.kind === 'database';
  const family = await withSnapshots([isDatabase ? state.id : state.owner ?? state.db % FAMILIES]);
  if (isDatabase) family[0].title = state.title;
  async function add(numbers) {
    const ids = [...new Set(numbers)].filter((db) => db >= 0 && !family.some((one) => one.db === db));
    while (ids.length) family.push(...await withSnapshots(ids.splice(0, BRANCHES_AT_ONCE)));
  }
  const page = [...state.branches].sort((a, b) => b - a).slice(skip, skip + BRANCHES_A_PAGE);
  await add([state.kind === 'snapshot' ? state.origin : state.db, ...page]);
  await add(family.map((one) => one['merges-into']));
  return family;
}
