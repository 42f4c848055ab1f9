//! A member crashes mid-checkpoint, restarts, checkpoints different data, and crashes again.

use std::time::Duration;

use super::ScenarioRunner;

pub(super) async fn run(stage: &ScenarioRunner) -> Option<()> {
    let world = &stage.world;
    let machines = world.machines();
    let machine = machines.get(world.draw(machines.len().max(1) as u64) as usize)?;
    if !machine.is_up() {
        return None;
    }
    if machine.survives_power_loss() {
        // A checkpoint of one or two writes has about twenty persist points.
        let most = world.draw_with(|rng| *rng.pick(&[10, 40]));
        machine.set_pool_fuse(world.draw(most) as i64);
        world.count("failures in a write");
    }
    let second = Duration::from_secs(1);
    stage.wait_for(second, || (!machine.is_up()).then_some(())).await;
    stage.fail(machine);
    stage.pause_us(100, 20_000).await?;
    stage.start(machine);
    let commits = 1 + world.draw(2);
    let replica = world.member(machine.id)?.host.replicas().pop()?;
    let has_committed =
        || (replica.checkpoint_count() >= commits || !replica.is_running()).then_some(());
    stage.wait_for(second, has_committed).await;
    stage.fail(machine);
    stage.done("scenes of torn commits");
    stage.pause_us(100, 20_000).await?;
    stage.start(machine);
    Some(())
}
