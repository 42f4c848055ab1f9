//! One follower is cut off from the leader and campaigns, but cannot win while the second follower
//! honours the leader's lease. The second follower then crashes and restarts before that lease
//! expires.

use std::time::Duration;

use super::ScenarioRunner;

pub(super) async fn run(stage: &ScenarioRunner) -> Option<()> {
    let (leader, others) = stage.roles()?;
    let [campaigns, follows, ..] = &others[..] else { return None };
    // Stop writes: a member with a longer log would refuse its vote.
    stage.world.set_quiet(true);
    stage.pause_us(50_000, 50_000).await?;
    stage.cut(campaigns, &leader.machine);
    // Wait until the partitioned member has requested votes. It retries every 250 to 450 ms.
    stage.pause_us(700_000, 1_100_000).await?;
    stage.fail(follows);
    stage.cut(follows, &leader.machine);
    stage.pause_us(100, 5_000).await?;
    stage.start(follows);
    stage.world.set_quiet(false);
    let leads = || stage.world.leads(campaigns);
    stage.wait_for(Duration::from_secs(2), || leads().then_some(())).await?;
    stage.done("scenes of forgotten leases");
    stage.pause_us(10_000, 300_000).await
}
