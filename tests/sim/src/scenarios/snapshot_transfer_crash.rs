//! A member is partitioned until the entries it lacks are purged. It then crashes at a persist
//! point of the snapshot transfer, or just after installing the snapshot.

use std::time::Duration;

use super::ScenarioRunner;

pub(super) async fn run(stage: &ScenarioRunner) -> Option<()> {
    let (leader, others) = stage.roles()?;
    let (world, away) = (&stage.world, &others[0]);
    let installs = away.installs();
    others[1..].iter().chain([&leader.machine]).for_each(|machine| stage.disconnect(away, machine));
    stage.pause_us(200_000, 800_000).await?;
    if away.survives_power_loss() && world.draw(2) == 0 {
        // Schedule a power failure during the snapshot transfer, which has about a hundred persist
        // points. It cannot fire earlier, because a partitioned member makes no checkpoints.
        let most = world.draw_with(|rng| *rng.pick(&[10, 40, 150]));
        away.set_pool_fuse(world.draw(most) as i64);
        world.count("failures in a write");
    }
    world.links.lock().heal();
    let has_come = || (away.installs() > installs || !away.is_up()).then_some(());
    // Times out if the member can still catch up from the log.
    stage.wait_for(Duration::from_millis(500), has_come).await?;
    stage.pause_us(0, 50_000).await?;
    stage.fail(away);
    stage.done("scenes of lost snapshots");
    stage.pause_us(100, 20_000).await?;
    stage.start(away);
    stage.pause_us(50_000, 500_000).await
}
