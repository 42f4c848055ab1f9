//! A leader pauses between its lease check and the read for longer than the election timeout. Its
//! clock may freeze too, like that of a suspended virtual machine.

use std::time::Duration;

use super::ScenarioRunner;
use crate::world::Trap;

pub(super) async fn run(stage: &ScenarioRunner, trap: fn(Duration) -> Trap) -> Option<()> {
    let (leader, _) = stage.roles()?;
    let (world, id) = (&stage.world, leader.machine.id);
    let ms = 700 + world.draw(800);
    world.record_action(format!("{id} will stand still for {ms} ms as it reads"));
    world.set_trap(id, trap(Duration::from_millis(ms)));
    let term = leader.group.status().term;
    let next = || world.leader().filter(|leader| leader.group.status().term > term);
    stage.wait_for(Duration::from_secs(2), next).await?;
    stage.done("scenes of late reads");
    let moves = || leader.machine.paused_until() <= world.now();
    stage.wait_for(Duration::from_secs(2), || moves().then_some(())).await
}
