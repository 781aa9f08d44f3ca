//! Tests plans in a simulated world: scripts with their expected output, and random events.

use std::fmt::Write as _;
use std::time::Duration;

use holdfast_testkit_kubernetes::dice::Dice;
use holdfast_testkit_kubernetes::script;

use super::*;
use crate::bugs;

mod remedies;
mod world;
use world::World;

/// More reconciles than the longest sequence of steps needs.
const ROUNDS_MAX: usize = 200;

const SEEDS: u64 = 100;

/// Runs one line of a script, and returns the outcome.
fn run(world: &mut World, line: &str) -> String {
    let mut output = String::new();
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["ask", count] => world.cluster.groups[0].replicas = count.parse().unwrap(),
        ["image", image] => world.settings.image = image.to_owned(),
        ["volume", name] => world.create_volume(name),
        ["drain", pod] => writeln!(output, "  {}", if world.drain(pod) { "allowed" } else { "refused" }).unwrap(),
        ["wipe", pod] => world.wipe(pod),
        ["down", pod] => writeln!(output, "  {}", if world.down(pod) { "allowed" } else { "refused" }).unwrap(),
        ["up"] => world.up(),
        ["hour"] => world.now += Duration::from_secs(3600),
        ["delete-secrets"] => world.delete_secrets(),
        ["delete-claim", claim] => world.delete_claim(claim),
        ["give-back", pod] => world.give_back(pod),
        ["delete-cluster"] => world.delete_cluster(),
        ["delete-namespace"] => world.delete_namespace(),
        ["kubernetes"] => world.run_kubernetes(),
        ["storage"] => world.run_storage(),
        ["rebuild"] => (0..ROUNDS_MAX).for_each(|_| world.run_storage()),
        ["dies-after", steps] => world.dies_after = Some(steps.parse().unwrap()),
        ["save-kubernetes"] => world.save(),
        ["restore-kubernetes"] => world.restore(),
        ["reconcile"] => describe_plan(&world.reconcile(), &mut output),
        ["run-until-idle"] => run_until_idle(world, &mut output),
        _ => panic!("{line:?} is not a valid event"),
    }
    if let Some(volume) = world.lost() {
        writeln!(output, "  LOST: {volume}").unwrap();
    }
    output
}

fn describe_plan(plan: &Plan, output: &mut String) {
    plan.actions.iter().for_each(|action| writeln!(output, "  {action}").unwrap());
    if let Step::Stuck { .. } = plan.bootstrap {
        writeln!(output, "  {}", plan.bootstrap).unwrap();
    }
    for Note { effect, reason, message } in &plan.notes {
        writeln!(output, "  {effect:?} {reason}: {message}").unwrap();
    }
}

/// Reconciles until nothing changes. Lists the actions, without immediate repetitions.
fn run_until_idle(world: &mut World, output: &mut String) {
    for round in 0..ROUNDS_MAX {
        let plan = world.reconcile();
        for action in &plan.actions {
            let line = format!("  {action}\n");
            if !output.ends_with(&line) {
                output.push_str(&line);
            }
        }
        match round % 2 {
            0 => world.run_kubernetes(),
            _ if plan.actions.is_empty() && world.is_complete() => return,
            _ => world.run_storage(),
        }
    }
    describe_plan(&world.reconcile(), output);
    write!(output, "  still changing\n{}", world.describe()).unwrap();
}

#[test]
fn scripts() {
    script::check("testdata/plans", World::new, |world, event| {
        let output = run(world, event);
        assert!(!output.contains("LOST") && !output.contains("still changing"), "{event}\n{output}");
        output
    });
}

/// Whatever happens in whichever order, no volume is lost, and in the end the cluster is in the desired state.
#[test]
fn ordinary_events_in_any_order_lose_nothing() {
    events();
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    for bug in [
        bugs::DRAINS_WHILE_DEGRADED,
        bugs::DRAINS_WITHOUT_CATALOGUE,
        bugs::CLAIM_TAKES_DISK,
        bugs::FORMER_DISKS_IGNORED,
        bugs::EMPTY_DISK_JOINS,
        bugs::IDENTITY_MINTED_ANEW,
    ] {
        holdfast_testkit_planted::must_find(bug, events);
    }
    // The scripts would record what the bug does.
    if std::env::var_os("REWRITE").is_none() {
        holdfast_testkit_planted::must_find(bugs::NEWEST_DISK_CLAIMED, scripts);
    }
}

fn events() {
    holdfast_testkit_seeds::for_each_seed(1..=SEEDS, |seed| {
        let mut dice = Dice(seed);
        let mut below = |limit| dice.below(limit);
        let mut world = World::new();
        let mut log = run(&mut world, "run-until-idle");
        // Without volumes, only the catalogue can be lost.
        if seed % 2 == 0 {
            run(&mut world, "volume a");
            run(&mut world, "volume b");
        }
        for _ in 0..30 {
            let pod = format!("main-main-{}", below(5));
            let event = match below(20) {
                0 => format!("ask {}", 3 + below(3)),
                1 => format!("image holdfast:{}", below(3)),
                2..=4 if world.drain(&pod) => {
                    world.reconcile();
                    format!("wipe {pod}")
                }
                5 if world.seen.claims.contains_key(&format!("disk-{pod}")) => format!("delete-claim disk-{pod}"),
                6 => "delete-cluster".to_owned(),
                7 => "delete-namespace".to_owned(),
                8 | 9 => "storage".to_owned(),
                10 => format!("down {pod}"),
                11 => "up".to_owned(),
                12 => "hour".to_owned(),
                13 => "delete-secrets".to_owned(),
                14 | 15 => format!("dies-after {}", below(30)),
                16 => "save-kubernetes".to_owned(),
                17 => "restore-kubernetes".to_owned(),
                _ => "kubernetes".to_owned(),
            };
            let output = run(&mut world, &event);
            write!(log, "{event}\n{output}").unwrap();
            log.push_str(&run(&mut world, "reconcile"));
            assert!(!log.contains("LOST"), "seed {seed}:\n{log}");
        }
        run(&mut world, "up");
        let mut output = run(&mut world, "run-until-idle");
        // After claims were deleted or Kubernetes was restored from a backup, a person has to help once for each disk.
        for _ in 0..world.seen.disks.len() {
            if !output.contains("still changing") {
                break;
            }
            let Some(pod) = world.help() else { break };
            writeln!(log, "{output}give-back {pod}").unwrap();
            output = run(&mut world, "run-until-idle");
        }
        assert!(
            !output.contains("LOST") && !output.contains("still changing"),
            "seed {seed}:\n{log}run-until-idle\n{output}"
        );
    });
}

#[test]
fn a_storage_node_without_a_working_disk_leaves_the_budget_until_it_has_one() {
    let mut world = World::new();
    run(&mut world, "run-until-idle");
    let pod = "main-main-1".to_owned();
    let actions = |seen: &Observed| {
        let mut actions = plan(&world.cluster, &world.settings, seen, world.now).actions;
        actions.retain(|action| matches!(action, Action::Protect { .. }));
        actions
    };
    let mut seen = Observed { catalogue: None, ..world.seen.clone() };
    seen.reported.insert(pod.clone(), Reported::Unusable { why: "its disk has failed".into() });
    assert_eq!(actions(&seen), [Action::Protect { pod: pod.clone(), is_protected: false }]);
    seen.pods.get_mut(&pod).unwrap().is_unprotected = true;
    assert_eq!(actions(&seen), []);
    seen.reported.remove(&pod);
    assert_eq!(actions(&seen), [Action::Protect { pod, is_protected: true }]);
}

#[test]
fn the_addresses_of_storage_nodes_are_published_for_processes_without_dns() {
    let mut world = World::new();
    run(&mut world, "run-until-idle");
    let mut seen = world.seen.clone();
    seen.pods.get_mut("main-main-1").unwrap().address = Some("10.0.0.7".into());
    let layout = &world.cluster.layout;
    let objects = plan(&world.cluster, &world.settings, &seen, world.now).objects;
    let trust = objects.iter().find(|object| object.kind() == "ConfigMap" && object.name() == layout.trust()).unwrap();
    let service = format!("main-nodes.{}.svc", layout.namespace);
    assert_eq!(trust.0["data"]["hosts"], format!("10.0.0.7 main-main-1.{service} {service}\n"));
}
