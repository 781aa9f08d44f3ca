use holdfast_service_names::server_name;
use holdfast_testkit_random::Prng;

use super::*;

const PATIENCE: u32 = 10;
const INTERVAL: Duration = Duration::from_millis(100);

/// A storage node that leads some volumes, and attaches each to the successor that its pool names.
struct World {
    pool: Pool,
    now: Timestamp,
    holders: Vec<Option<String>>,
    take_overs: usize,
}

fn volume(number: usize) -> VolumeId {
    VolumeId::from_bytes((number as u128 + 1).to_be_bytes()).unwrap()
}

fn server(port: u16, life: u32) -> Heartbeat {
    let holder = server_name("p", ([127, 0, 0, 1], port).into(), life);
    Heartbeat { holder, patience: PATIENCE, ..Heartbeat::default() }
}

impl World {
    fn new(volumes: usize) -> World {
        World { pool: Pool::new("p".into()), now: Timestamp::ZERO, holders: vec![None; volumes], take_overs: 0 }
    }

    fn held_by(&self, server: &Heartbeat) -> usize {
        self.holders.iter().flatten().filter(|holder| **holder == server.holder).count()
    }

    fn hear(&mut self, server: &Heartbeat) {
        let heartbeat = Heartbeat { held: self.held_by(server) as u32, ..server.clone() };
        self.pool.on_heartbeat(self.now, heartbeat).unwrap();
    }

    fn decide(&mut self) {
        for (number, holder) in self.holders.iter_mut().enumerate() {
            if let Some(successor) = self.pool.successor(volume(number), 0, holder.as_deref()) {
                self.take_overs += usize::from(holder.replace(successor).is_some());
            }
        }
    }

    fn run(&mut self, rounds: u32, servers: &[&Heartbeat]) {
        for _ in 0..rounds {
            self.now = self.now + INTERVAL;
            servers.iter().for_each(|server| self.hear(server));
            self.decide();
        }
    }
}

#[test]
fn the_volumes_of_a_silent_server_are_spread_after_the_patience_and_not_before() {
    let (mut world, [a, b, c]) = (World::new(12), [1, 2, 3].map(|port| server(port, 0)));
    world.run(1, &[&a, &b, &c]);
    assert_eq!([&a, &b, &c].map(|server| world.held_by(server)), [4, 4, 4]);
    world.run(PATIENCE - 1, &[&b, &c]);
    assert_eq!(world.take_overs, 0);
    world.run(1, &[&b, &c]);
    assert_eq!([&a, &b, &c].map(|server| world.held_by(server)), [0, 6, 6]);
    world.run(100, &[&a, &b, &c]);
    assert_eq!(world.take_overs, 4, "a server that returns takes nothing back");
}

#[test]
fn storage_nodes_that_decide_at_once_give_the_parts_of_a_service_to_different_servers() {
    let servers = [1, 2, 3].map(|port| server(port, 0));
    let successor = |part: u8| {
        let mut leader = World::new(0);
        leader.run(1, &servers.each_ref());
        leader.pool.successor(volume(part.into()), part, None).unwrap()
    };
    assert_eq!((1..=3).map(successor).collect::<BTreeSet<_>>().len(), 3);
}

#[test]
fn an_offered_volume_goes_only_to_a_server_that_has_two_fewer_and_has_not_failed_with_it() {
    let mut world = World::new(3);
    let [a, b] = [1, 2].map(|port| server(port, 0));
    let offering = |number| Heartbeat { offered: Some(volume(number)), ..a.clone() };
    world.run(1, &[&a]);
    world.run(3, &[&offering(0), &Heartbeat { failed: [volume(0)].into(), ..b.clone() }]);
    assert_eq!(world.take_overs, 0);
    world.run(3, &[&offering(1), &b]);
    world.run(3, &[&offering(2), &b]);
    assert_eq!(world.holders, [&a, &b, &a].map(|server| Some(server.holder.clone())));
}

#[test]
fn an_offer_that_names_its_receiver_goes_to_that_one_however_many_it_has() {
    let mut world = World::new(1);
    let [a, b, c] = [1, 2, 3].map(|port| server(port, 0));
    world.run(1, &[&a]);
    world.run(3, &[&Heartbeat { offered: Some(volume(0)), offered_to: Some(c.holder.clone()), ..a }, &b, &c]);
    assert_eq!(world.held_by(&c), 1);
}

#[test]
fn a_server_that_leaves_or_has_restarted_is_replaced_at_once() {
    let (mut world, [a, b]) = (World::new(1), [1, 2].map(|port| server(port, 0)));
    world.run(1, &[&a]);
    world.run(1, &[&Heartbeat { is_leaving: true, ..a }, &b]);
    assert_eq!(world.held_by(&b), 1);
    let restarted = server(2, 1);
    world.run(1, &[&restarted]);
    assert_eq!(world.held_by(&restarted), 1);
}

#[test]
fn a_volume_that_no_server_can_serve_visits_each_one_once() {
    let (mut world, mut servers) = (World::new(1), [1, 2, 3].map(|port| server(port, 0)));
    for _ in 0..20 {
        world.run(1, &servers.each_ref());
        servers
            .iter_mut()
            .filter(|server| world.held_by(server) == 1)
            .for_each(|server| server.failed = [volume(0)].into());
    }
    assert_eq!(world.take_overs, 2);
}

#[test]
fn holders_that_a_new_storage_node_has_not_heard_yet_and_those_of_no_pool_stay() {
    let (mut world, [a, b]) = (World::new(0), [1, 2].map(|port| server(port, 0)));
    world.holders = vec![Some(a.holder), Some("mover/store".into())];
    world.run(FIRST_TICKS as u32, &[&b]);
    assert_eq!(world.take_overs, 0);
    world.run(100, &[&b]);
    assert_eq!(world.holders, [Some(b.holder), Some("mover/store".into())]);
}

#[test]
fn servers_of_other_pools_and_beyond_the_limit_are_refused() {
    let mut world = World::new(0);
    let stranger = Heartbeat { holder: "q/127.0.0.1:1/0".into(), ..server(1, 0) };
    assert_eq!(world.pool.on_heartbeat(world.now, stranger), Err(Refusal::OtherPool));
    (0..SERVERS_MAX as u16).for_each(|port| world.hear(&server(port, 0)));
    assert_eq!(world.pool.on_heartbeat(world.now, server(999, 0)), Err(Refusal::TooManyServers));
    assert!(world.pool.on_heartbeat(world.now + SILENT_AFTER, server(999, 0)).is_ok());
}

/// Heartbeats are late by up to half the patience, and the storage node is paused for up to a minute at a time.
#[test]
fn only_a_server_that_has_died_is_replaced_and_that_within_the_patience() {
    for seed in 0..200 {
        let (mut random, mut world) = (Prng::new(seed), World::new(5));
        let servers = [1, 2, 3].map(|port| server(port, 0));
        let mut due = [Timestamp::ZERO; 3];
        for _ in 0..500 {
            let next = (0..3).min_by_key(|number| due[*number]).unwrap();
            let pause = if random.below(50) == 0 { random.below(60_000) } else { 0 };
            world.now = world.now.max(due[next]) + Duration::from_millis(pause);
            due[next] = world.now + INTERVAL + Duration::from_millis(random.below(400));
            world.hear(&servers[next]);
            world.decide();
        }
        assert_eq!(world.take_overs, 0, "seed {seed}");
        world.run(PATIENCE + 1, &[&servers[1], &servers[2]]);
        assert_eq!(world.held_by(&servers[1]) + world.held_by(&servers[2]), 5, "seed {seed}");
    }
}
