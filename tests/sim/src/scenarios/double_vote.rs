//! Two candidates are partitioned from each other. The third member elects one, crashes before
//! hearing from it, and is asked to vote again in the same term.

use std::sync::Arc;
use std::time::Duration;

use super::ScenarioRunner;

pub(super) async fn run(stage: &ScenarioRunner) -> Option<()> {
    let (leader, others) = stage.roles()?;
    let (world, voter) = (&stage.world, &leader.machine);
    let [one, other, ..] = &others[..] else { return None };
    // Stop writes: a member with a longer log would refuse its vote.
    world.set_quiet(true);
    stage.pause_us(50_000, 50_000).await?;
    stage.cut(one, other);
    stage.mute(voter, one);
    stage.mute(voter, other);
    let elected = stage
        .wait_for(Duration::from_secs(2), || {
            let leads = |machine: &&&Arc<_>| world.leads(machine);
            [one, other].iter().find(leads).copied()
        })
        .await?;
    stage.fail(voter);
    world.links.lock().heal();
    stage.cut(one, other);
    stage.cut(elected, voter);
    stage.pause_us(100, 5_000).await?;
    stage.start(voter);
    let last = if Arc::ptr_eq(elected, one) { other } else { one };
    let leads = || world.leads(last) || world.leads(voter);
    stage.wait_for(Duration::from_secs(2), || leads().then_some(())).await?;
    stage.done("scenes of double votes");
    stage.pause_us(10_000, 100_000).await
}
