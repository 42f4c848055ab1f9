//! Conversion of pipeline replies to Rust types.

use cairn_protocol::resp::Value;

use crate::error::Error;
use crate::reply::{FromValue, read, unexpected};

/// A type that the replies of several commands convert to: a tuple with one element per reply, a
/// `Vec`, or `()` to check only for errors.
pub trait FromReplies: Sized {
    /// The number of replies required, or `None` for any number.
    const COUNT: Option<usize> = None;

    /// Converts the replies.
    ///
    /// # Errors
    /// Fails at the first reply that is an error or has an unexpected type.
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
