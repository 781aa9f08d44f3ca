//! What the conditions of volumes and of backups advise is carried out in the simulated Kubernetes.

use holdfast_reasons::Reason;
use holdfast_testkit_kubernetes::kubernetes::WORKERS;

use super::ROUNDS_MAX;
use super::backups::Backups;
use super::controllers::World;

/// Whether a condition of any volume, store, backup or schedule has the reason.
fn is_reported(world: &World, reason: Reason) -> bool {
    let resources = ["volumes", "backupstores", "volumebackups", "volumebackupschedules"];
    resources.into_iter().flat_map(|resource| world.api.list(resource)).any(|object| {
        let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["reason"] == reason.code())
    })
}

/// Runs until the reason is reported, whose advice must contain `step`. The test then takes that step.
async fn advice_for(reason: Reason, world: &mut World, step: &str) -> Reason {
    assert!(reason.meanings()[0].action.contains(step), "{:?}", reason.meanings());
    for _ in 0..ROUNDS_MAX {
        world.run().await;
        if is_reported(world, reason) {
            return reason;
        }
    }
    panic!("{reason} must be reported:\n{}\n{:?}", world.describe(), world.api.list("volumes"));
}

/// Runs until the reasons have ended, and the claim has its data and a new backup.
async fn assert_remedied(world: &mut World, backups: &mut Backups, reasons: &[Reason]) {
    let since_ms = world.storage.unix_ms();
    for round in 0..ROUNDS_MAX {
        world.storage.pass_hours(u64::from(round % 15 == 0));
        world.run().await;
        assert_eq!(world.violation().or_else(|| backups.violation(world)), None);
        let is_complete = world.incomplete().or_else(|| backups.incomplete(world, since_ms)).is_none();
        if is_complete && !reasons.iter().any(|reason| is_reported(world, *reason)) {
            return;
        }
    }
    panic!("{reasons:?} must end:\n{}", world.describe());
}

#[tokio::test(start_paused = true)]
async fn backups_continue_when_their_store_and_the_storage_cluster_are_back() {
    let world = &mut World::start();
    let backups = &mut Backups::start(world, false).await;
    world.create_claim("a", WORKERS[0]);
    assert_remedied(world, backups, &[]).await;

    world.mover.restart(false);
    world.storage.pass_hours(3);
    let reasons = [
        advice_for(Reason::OtherStore, world, "repair the bucket").await,
        advice_for(Reason::StoreNotReady, world, "kubectl get backupstores").await,
        advice_for(Reason::BackupOld, world, "kubectl get volumebackups").await,
    ];
    world.mover.restart(true);
    assert_remedied(world, backups, &reasons).await;

    world.storage.set_silent(true);
    world.storage.pass_hours(1);
    let reasons = [
        advice_for(Reason::NoLeader, world, "start the storage nodes").await,
        advice_for(Reason::SourceNotReady, world, "explain pvc").await,
    ];
    world.storage.set_silent(false);
    assert_remedied(world, backups, &reasons).await;

    world.set_faults(Some(1));
    let reasons = [advice_for(Reason::TakesLong, world, "wait").await];
    world.set_faults(None);
    assert_remedied(world, backups, &reasons).await;
}
