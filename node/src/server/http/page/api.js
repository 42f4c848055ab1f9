// Questions to the node. Words and replies of commands are raw strings (see words.js).

import { list } from './words.js';

const TIMEOUT_MS = 12000;
const COMMANDS_MAX = 500;

export async function request(path, options) {
  // A relative address would inherit a password in the page's own, which fetch refuses.
  const answer = await fetch(location.origin + path, { signal: AbortSignal.timeout(TIMEOUT_MS), ...options }).catch(() => {
    throw new Error('This node does not answer. Is it down?');
  });
  if (answer.ok) return answer.json();
  const why = answer.status === 401 ? 'This node requires a password: reload the page.' : await answer.text();
  throw Object.assign(new Error(why), { isTooLong: answer.status === 413 });
}

/// The user who looks at the page, and that user's commands.
export const session = {};
export const may = (command) => session.commands.includes(command);

/// Executes commands, each with its database as the first word. Each result has a `value` or an `error`.
export async function batch(commands) {
  // CAIRN.IN needs the right to SELECT, which database 0 does not.
  const all = commands.map((words) => words.map(String)).map((words) => (words[0] === '0' ? words.slice(1) : ['CAIRN.IN', ...words]));
  const results = [];
  while (all.length) {
    const body = JSON.stringify(all.splice(0, COMMANDS_MAX));
    results.push(...await request('/api/commands', { method: 'POST', headers: { 'X-Cairn-Console': '1' }, body }));
  }
  return results;
}

export function valueOf({ value, error }) {
  if (error) throw new Error(error);
  return value;
}

export const call = async (...words) => valueOf((await batch([words]))[0]);

/// Executes a change. Database 0 is another one for a user with another home, so the login must still be the page's.
export async function write(...words) {
  const { user, home } = await request('/api/session');
  if (user !== session.user || home !== session.home) throw new Error('Your user or its home has changed, so nothing was modified. Reload the page.');
  return call(...words);
}

/// The reply of a command like SCAN, with null as its last cursor.
export async function scan(...words) {
  const [cursor, ...lists] = await call(...words);
  return [cursor === '0' ? null : cursor, ...lists];
}

/// Reads `most` elements, or fewer if the reply would be too long.
export async function fitting(most, read) {
  try {
    return await read(most);
  } catch (error) {
    if (!error.isTooLong || most === 1) throw error;
    return fitting(Math.ceil(most / 8), read);
  }
}

export const reports = (status, field) => status.nodes.map((node) => node.report?.[field]);

/// Adds up what nodes tell of things with the same name.
export function merged(lists, same, add) {
  const all = new Map();
  for (const one of lists.flatMap(list).filter((one) => one instanceof Object)) {
    const key = same(one);
    if (all.has(key)) add(all.get(key), one);
    else all.set(key, { ...one });
  }
  return [...all.values()];
}
