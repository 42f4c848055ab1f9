//! Transfers between accounts whose balances sum to zero, and moves of tokens between lists.

use super::numbers;
use crate::resp::Reply;
use crate::rng::Rng;

const ACCOUNTS: usize = 8;
const TOKEN_LISTS: usize = 4;
const TOKENS: usize = 8;

fn accounts() -> Vec<String> {
    (0..ACCOUNTS).map(|number| format!("account:{number}")).collect()
}

fn token_lists() -> Vec<String> {
    (0..TOKEN_LISTS).map(|number| format!("tokens:{number}")).collect()
}

fn take_random(keys: &mut Vec<String>, rng: &mut Rng) -> String {
    let at = rng.below(keys.len() as u64) as usize;
    keys.swap_remove(at)
}

/// Draws a payment from one account to up to three others.
pub(super) fn draw_transfer(rng: &mut Rng) -> Vec<(String, i64)> {
    let (mut keys, payees, amount) =
        (accounts(), 1 + rng.below(3) as i64, 1 + rng.below(999) as i64);
    let mut changes = vec![(take_random(&mut keys, rng), -amount * payees)];
    changes.extend((0..payees).map(|_| (take_random(&mut keys, rng), amount)));
    changes
}

pub(super) fn draw_token_move(rng: &mut Rng) -> [String; 2] {
    let mut keys = token_lists();
    [(); 2].map(|()| take_random(&mut keys, rng))
}

pub(super) fn transfer(changes: &[(String, i64)]) -> Vec<String> {
    let command = |(key, amount): &(String, i64)| {
        format!("{} {key} {}", if *amount < 0 { "DECRBY" } else { "INCRBY" }, amount.abs())
    };
    changes.iter().map(command).collect()
}

/// The transaction preserves the invariant however often it runs.
pub(super) fn create_tokens() -> Vec<String> {
    let lists = token_lists();
    let mut commands = vec![format!("DEL {}", lists.join(" "))];
    commands
        .extend((0..TOKENS).map(|token| format!("RPUSH {} {token}", lists[token % TOKEN_LISTS])));
    commands
}

pub(super) fn read_balances() -> String {
    format!("MGET {}", accounts().join(" "))
}

pub(super) fn audit() -> Vec<String> {
    let balances = accounts().into_iter().map(|key| format!("GET {key}"));
    balances.chain(token_lists().into_iter().map(|key| format!("LRANGE {key} 0 -1"))).collect()
}

pub(super) fn check_balances(replies: &[Reply]) -> Result<(), String> {
    let balances: Vec<i64> = numbers(replies)?;
    match balances.len() == ACCOUNTS && balances.iter().sum::<i64>() == 0 {
        true => Ok(()),
        false => Err(format!("the balances do not sum to zero: {balances:?}")),
    }
}

/// Checks the replies to [`audit`].
pub(super) fn check_audit(replies: &[Reply], has_tokens: bool) -> Result<(), String> {
    let (balances, lists) = replies.split_at(ACCOUNTS);
    check_balances(balances)?;
    let mut tokens = Vec::new();
    for list in lists {
        tokens.extend(numbers::<usize>(list.items())?);
    }
    tokens.sort_unstable();
    match tokens.is_empty() && !has_tokens || tokens.into_iter().eq(0..TOKENS) {
        true => Ok(()),
        false => Err(format!("tokens are lost or duplicated: {lists:?}")),
    }
}
