//! Accepts members that were started from copies of their directories. This needs no coordinator,
//! since a majority of copies cannot elect one.

use futures_util::future::join_all;

use super::{ADMIN_TIMEOUT, AdminCommand, ShardManager};

impl ShardManager {
    /// Lets the copied replicas of all members vote.
    ///
    /// # Errors
    /// A member did not confirm. The others have accepted their copies.
    pub(super) async fn accept_copies(&self) -> Result<String, String> {
        let first = self.shards.first().replica();
        let own = first.status().node;
        let mut others = first.members();
        others.retain(|member| member.node != own);
        let ask = |to| self.send_admin(to, AdminCommand::AcceptCopies.encode(), ADMIN_TIMEOUT / 2);
        self.accept_own_copies()?;
        let replies = join_all(others.iter().map(|member| ask(member.node))).await;
        let failures = others.iter().zip(replies).filter_map(|(member, reply)| {
            let why = match reply {
                Ok(Some(Ok(_))) => return None,
                Ok(Some(Err(why))) => why,
                Ok(None) => "no answer".to_owned(),
                Err(error) => error.to_string(),
            };
            Some(format!("{} ({why})", member.address))
        });
        match failures.collect::<Vec<_>>().join(", ") {
            failed if failed.is_empty() => Ok("all members' data is accepted".to_owned()),
            failed => Err(format!("the copies are accepted, except on {failed}")),
        }
    }

    /// Lets this node's copied replicas vote.
    ///
    /// # Errors
    /// The storage failed.
    pub(super) fn accept_own_copies(&self) -> Result<String, String> {
        for router in self.shards.local() {
            router.replica().raft.accept_copy(router.replica().location())?;
        }
        Ok("OK".to_owned())
    }
}
