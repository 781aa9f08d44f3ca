use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

use super::*;

const EVERY: u64 = 10;

/// Kubernetes nodes that renew their Leases every ten seconds, each at another time, until they are cut off.
struct World {
    heartbeats: Heartbeats,
    begun: Instant,
    second: u64,
    /// By node: the second from which on it is cut off.
    cut_at: Vec<Option<u64>>,
    /// The API server answers nobody.
    is_api_away: bool,
    /// Whether a node that is cut off seems to accept connections. `None`: kubelets are not probed.
    cut_accepts: Option<bool>,
}

impl World {
    fn new(nodes: usize) -> World {
        let begun = Instant::now();
        let heartbeats = Heartbeats::new(begun);
        let mut world =
            World { heartbeats, begun, second: 0, cut_at: vec![None; nodes], is_api_away: false, cut_accepts: None };
        // The last renewals before the operator started.
        for node in 0..nodes {
            world.renew(node, 0);
        }
        world
    }

    fn now(&self) -> Instant {
        self.begun + Duration::from_secs(self.second)
    }

    fn renew(&mut self, node: usize, at: u64) {
        let renewed = Timestamp::from_second(1_000_000 + i64::try_from(at).unwrap()).unwrap();
        let lease = LeaseSpec { renew_time: Some(MicroTime(renewed)), ..LeaseSpec::default() };
        self.heartbeats.on_lease(&format!("node-{node}"), &lease, self.now());
    }

    fn run_until(&mut self, second: u64) {
        while self.second < second {
            self.second += 1;
            for node in 0..self.cut_at.len() {
                let is_cut = self.cut_at[node].is_some_and(|at| at <= self.second);
                let phase = u64::try_from(node).unwrap() * 3 % EVERY;
                if !is_cut && !self.is_api_away && self.second % EVERY == phase {
                    self.renew(node, self.second);
                }
            }
            if let Some(cut_accepts) = self.cut_accepts {
                let accepts = |cut_at: &Option<u64>| cut_accepts || cut_at.is_none_or(|at| at > self.second);
                let has_accepted =
                    self.cut_at.iter().enumerate().map(|(node, at)| (format!("node-{node}"), accepts(at)));
                let probe = Probe { begun_at: self.now(), has_accepted: has_accepted.collect() };
                self.heartbeats.on_probe(probe);
            }
            self.heartbeats.on_tick(self.now());
        }
    }

    fn cut(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.cut_at[*node] = Some(self.second + 1);
        }
    }

    /// The nodes that were found silent on their own for at least this long.
    fn dead(&self, seconds: u64) -> Vec<String> {
        let silent = self.heartbeats.silent(self.now()).into_iter();
        let dead =
            silent.filter(|silence| silence.lasts >= Duration::from_secs(seconds) && silence.company == Company::Alone);
        dead.map(|silence| silence.kube_node).collect()
    }

    /// Runs until a node is found dead; returns the time since the last call of `cut`.
    fn until_dead(&mut self, limit: u64) -> Option<u64> {
        let cut_at = self.cut_at.iter().flatten().max().copied().unwrap();
        while self.second < cut_at + limit {
            self.run_until(self.second + 1);
            if !self.dead(15).is_empty() {
                return Some(self.second - cut_at);
            }
        }
        None
    }
}

#[test]
fn one_node_is_found_dead_in_time_whenever_it_dies() {
    for (nodes, cut_accepts, limit) in
        [3, 4, 12].into_iter().flat_map(|nodes| [(nodes, None, 22), (nodes, Some(false), 15)])
    {
        for second in 100..110 {
            let mut world = World { cut_accepts, ..World::new(nodes) };
            world.run_until(second);
            world.cut(&[1]);
            let after = world.until_dead(60).unwrap();
            assert!((4..=limit).contains(&after), "{nodes} nodes, cut off at {second}: found after {after} s");
            assert_eq!(world.dead(15), ["node-1"]);
        }
    }
}

#[test]
fn nodes_that_are_cut_off_together_are_never_found_dead() {
    let cases: [(usize, &[usize]); 6] =
        [(4, &[1, 2]), (5, &[3, 4]), (3, &[1, 2]), (12, &[0, 3, 5, 8]), (8, &[0, 2, 4, 6]), (2, &[1])];
    for (nodes, cut) in cases {
        for (second, cut_accepts) in (100..110).flat_map(|at| [(at, None), (at, Some(false)), (at, Some(true))]) {
            let mut world = World { cut_accepts, ..World::new(nodes) };
            world.run_until(second);
            world.cut(cut);
            assert_eq!(world.until_dead(600), None, "{cut:?} of {nodes} nodes, cut off at {second}");
        }
    }
}

#[test]
fn many_silent_nodes_are_reported_after_the_others_had_time_to_renew() {
    let mut world = World::new(5);
    world.run_until(100);
    world.cut(&[3, 4]);
    world.run_until(130);
    let silent = world.heartbeats.silent(world.now());
    assert_eq!(silent.len(), 2);
    assert!(silent.iter().all(|silence| silence.company == Company::Many { silent: 2, of: 5 }), "{silent:?}");
}

#[test]
fn a_node_that_dies_after_another_one_was_lost_is_found_too() {
    let mut world = World::new(5);
    world.run_until(100);
    world.cut(&[1]);
    world.run_until(200);
    world.cut(&[2]);
    world.run_until(230);
    assert_eq!(world.dead(15), ["node-1", "node-2"]);
}

#[test]
fn silence_counts_from_the_start_of_the_operator() {
    let mut world = World::new(4);
    world.cut(&[1]);
    world.run_until(15);
    assert!(world.dead(15).is_empty(), "it was observed for fifteen seconds only together with the others");
    assert!(world.until_dead(60).is_some());
}

#[test]
fn an_api_server_that_was_away_makes_no_node_silent() {
    let mut world = World::new(4);
    world.run_until(100);
    world.is_api_away = true;
    world.run_until(200);
    assert!(world.dead(15).is_empty());
    world.is_api_away = false;
    // One kubelet needs longer than the others until it renews its Lease again.
    world.cut(&[1]);
    world.run_until(215);
    assert!(world.dead(15).is_empty(), "{:?}", world.heartbeats.silent(world.now()));
    world.cut_at[1] = None;
    world.run_until(300);
    assert!(world.heartbeats.silent(world.now()).is_empty());
}

#[test]
fn a_gap_in_the_observation_makes_no_node_silent() {
    let mut world = World::new(4);
    world.run_until(100);
    // The process does not run for a minute, and one Lease is read later than the others.
    world.second += 60;
    for node in [0, 2, 3] {
        world.renew(node, 159);
    }
    world.heartbeats.on_tick(world.now());
    assert!(world.heartbeats.silent(world.now()).is_empty());
    world.heartbeats.on_gap(world.now() + Duration::from_secs(12));
    assert!(world.heartbeats.silent(world.now() + Duration::from_secs(14)).is_empty());
}

#[test]
fn deleted_nodes_are_forgotten() {
    let mut world = World::new(4);
    world.run_until(100);
    world.cut(&[1, 2]);
    world.heartbeats.on_deleted("node-1");
    world.heartbeats.on_listed(&BTreeSet::from(["node-0".to_owned(), "node-3".to_owned()]));
    world.run_until(150);
    assert!(world.heartbeats.silent(world.now()).is_empty());
}
