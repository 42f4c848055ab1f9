//! Conversion of pipeline replies to Rust types.

use cairn_protocol::resp::Value;

use crate::error::Error;
use crate::reply::{FromValue, read, unexpected};

/// The replies of several commands: a tuple with a type for each, a `Vec` of one type, or `()` to
/// check them only for errors.
pub trait FromReplies: Sized {
    /// The number of replies, if the type fixes it.
    const COUNT: Option<usize> = None;

    /// Reads the replies.
    ///
    /// # Errors
    /// The first reply that is an error, or of another type.
    fn from_replies(replies: Vec<Value>) -> Result<Self, Error>;
}

impl FromReplies for () {
    fn from_replies(replies: Vec<Value>) -> Result<Self, Error> {
        replies.into_iter().try_for_each(|reply| read::<Value>(reply).map(drop))
    }
}

impl<T: FromValue> FromReplies for Vec<T> {
    fn from_replies(replies: Vec<Value>) -> Result<Self, Error> {
        replies.into_iter().map(read).collect()
    }
}

/// Implements the trait for a tuple of these types, and for each shorter one.
macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first: FromValue, $($rest: FromValue),*> FromReplies for ($first, $($rest),*) {
            const COUNT: Option<usize> = Some([stringify!($first), $(stringify!($rest)),*].len());

            fn from_replies(replies: Vec<Value>) -> Result<Self, Error> {
                if Some(replies.len()) != Self::COUNT {
                    return unexpected("a reply for each command", &Value::Array(replies));
                }
                let mut replies = replies.into_iter();
                let mut next = || replies.next().unwrap_or(Value::Null);
                Ok((read::<$first>(next())?, $(read::<$rest>(next())?),*))
            }
        }
        tuples!($($rest)*);
    };
}

tuples!(A B C D E F G H I J K L);
