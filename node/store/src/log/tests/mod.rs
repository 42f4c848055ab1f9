//! Tests of the log: by rows in [`basic`], against a model with crashes in [`model`], at every
//! persist point in [`crash`], with a pool beside it in [`pair`], with flipped bits in [`damage`], on a
//! disk that is [`full`], with [`concurrent`] callers.

#[path = "../../../tests/store/crash/content.rs"]
mod content;

mod basic;
mod concurrent;
mod crash;
mod damage;
mod full;
mod model;
mod pair;
