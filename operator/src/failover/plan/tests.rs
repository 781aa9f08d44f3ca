//! Scripts describe a silent Kubernetes node, and `plan` prints what happens to its pods.

use std::fmt::Write as _;

use holdfast_testkit_kubernetes::dice::Dice;
use holdfast_testkit_kubernetes::script;
use k8s_openapi::api::core::v1::ObjectReference;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(15);

fn new() -> Observed {
    Observed {
        silence: silence(Duration::ZERO, Company::Unknown),
        timeout: Some(TIMEOUT),
        agent: Agent::Silent { lasts: Duration::from_secs(5) },
        volumes: BTreeMap::new(),
        pods: Vec::new(),
    }
}

fn silence(lasts: Duration, company: Company) -> Silence {
    Silence { kube_node: "worker-1".to_owned(), lasts, renewed: None, company }
}

fn run(observed: &mut Observed, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let seconds = |text: &str| Duration::from_secs(text.parse().unwrap());
    let rest = |from: usize| words[from..].join(" ");
    match words[..] {
        ["kubelet", "silent", lasts, ref company @ ..] => {
            let company = match company {
                ["alone"] => Company::Alone,
                ["with", silent, "of", of] => {
                    Company::Many { silent: silent.parse().unwrap(), of: of.parse().unwrap() }
                }
                _ => Company::Unknown,
            };
            observed.silence = silence(seconds(lasts), company);
        }
        ["agent", "silent", lasts] => observed.agent = Agent::Silent { lasts: seconds(lasts) },
        ["agent", "connected", to] => observed.agent = Agent::Connected(format!("the storage node {to}")),
        ["agent", "unknown", ..] => observed.agent = Agent::Unknown(rest(2)),
        ["failover", "off"] => observed.timeout = None,
        ["failover", "after", lasts] => observed.timeout = Some(seconds(lasts)),
        ["volume", handle, "here", number] => {
            let number = number.parse().unwrap();
            let epoch =
                Epoch { volume_id: handle.to_owned(), number, granter: Granter::Leader("main-main-0".to_owned()) };
            observed.volumes.insert(handle.to_owned(), Attachment::Here(epoch));
        }
        ["volume", handle, "over"] => drop(observed.volumes.insert(handle.to_owned(), Attachment::Over)),
        ["volume", handle, "unknown", ..] => {
            observed.volumes.insert(handle.to_owned(), Attachment::Unknown(rest(3)));
        }
        ["pod", name, ref uses @ ..] => {
            let (volumes, obstacle) = match uses.iter().position(|word| *word == "and") {
                Some(and) => (&uses[..and], Some(format!("it also uses {}", uses[and + 1..].join(" ")))),
                None => (uses, None),
            };
            let name = Some(name.to_owned());
            let reference = ObjectReference { name, namespace: Some("work".into()), ..ObjectReference::default() };
            let volumes = volumes.iter().map(|handle| (*handle).to_owned()).collect();
            observed.pods.push(PodOnNode { reference, volumes, obstacle, grace_seconds: 30 });
        }
        ["plan"] => return describe(&plan(observed)),
        _ => panic!("{line}"),
    }
    String::new()
}

fn describe(plan: &Plan) -> String {
    let mut text = String::new();
    if *plan == Plan::default() {
        text.push_str("  nothing\n");
    }
    if let Some(why) = &plan.wait {
        writeln!(text, "  wait: {why}").unwrap();
    }
    for (handle, epoch) in &plan.fence {
        writeln!(text, "  fence {handle}, epoch {}", epoch.number).unwrap();
    }
    for pod in &plan.free {
        writeln!(text, "  delete {}", pod.name()).unwrap();
    }
    for handle in &plan.release {
        writeln!(text, "  release {handle}").unwrap();
    }
    for (pod, why) in &plan.keep {
        writeln!(text, "  keep {}: {why}", pod.name()).unwrap();
    }
    text
}

#[test]
fn plans_of_scripts_are_as_recorded() {
    script::check("testdata/failover", new, run);
}

/// No plan deletes a pod before each of its volumes is fenced, or fences a volume of a pod that stays.
#[test]
fn whatever_is_observed_only_pods_with_fenced_volumes_are_deleted() {
    let mut dice = Dice(1);
    for _ in 0..20_000 {
        let observed = random(&mut dice);
        let plan = plan(&observed);
        let is_fenced = |handle: &String| {
            plan.fence.contains_key(handle) || observed.volumes.get(handle).is_none_or(|it| *it == Attachment::Over)
        };
        assert!(plan.free.iter().flat_map(|pod| &pod.volumes).all(is_fenced), "{observed:#?}\n{plan:#?}");
        assert!(plan.release.iter().all(is_fenced), "{observed:#?}\n{plan:#?}");
        let keeps = |handle: &String| plan.keep.iter().any(|(pod, _)| pod.volumes.contains(handle));
        assert!(!plan.fence.keys().any(keeps), "{observed:#?}\n{plan:#?}");
        let alone = observed.silence.company == Company::Alone;
        let silent = matches!(observed.agent, Agent::Silent { .. });
        assert!(plan.fence.is_empty() || (alone && silent), "{observed:#?}\n{plan:#?}");
        assert!(plan.free.iter().all(|pod| pod.obstacle.is_none()), "{observed:#?}");
    }
}

fn random(dice: &mut Dice) -> Observed {
    let mut observed = new();
    let company = [Company::Alone, Company::Alone, Company::Unknown, Company::Many { silent: 2, of: 4 }];
    let company = company[usize::try_from(dice.below(4)).unwrap()];
    observed.silence = silence(Duration::from_secs(dice.below(30)), company);
    observed.agent = match dice.below(4) {
        0 => Agent::Connected("main-main-1".to_owned()),
        _ => Agent::Silent { lasts: Duration::from_secs(dice.below(6)) },
    };
    for handle in ["a", "b", "c", "d"] {
        let line = match dice.below(12) {
            0 => format!("volume {handle} unknown it has no leader"),
            1..=3 => format!("volume {handle} over"),
            _ => format!("volume {handle} here 7"),
        };
        run(&mut observed, &line);
    }
    for number in 0..dice.below(5) {
        let handle = |dice: &mut Dice| ["a", "b", "c", "d"][usize::try_from(dice.below(4)).unwrap()];
        let obstacle = if dice.below(4) == 0 { " and a disk" } else { "" };
        let line = format!("pod db-{number} {} {}{obstacle}", handle(dice), handle(dice));
        run(&mut observed, &line);
    }
    observed
}
