//! All traffic from and to the storage nodes shares one thin link. They have one address, in the run's own namespace.

use std::net::SocketAddr;

use anyhow::Result;
use holdfast_testkit_random::Prng;

use crate::command;
use crate::condition::Condition;
use crate::home::{note, text};
use crate::world::World;

/// The users need half of the first. A rebuild or a neighbour fills each.
const RATES_MBIT: [u32; 3] = [8, 20, 50];
const QUEUE_MS: u32 = 50;

struct ThinLink;

impl Condition for ThinLink {
    fn end(&mut self, _: &mut World) -> Result<()> {
        command::run("tc qdisc delete dev lo root").map(drop)
    }
}

pub fn begin(world: &mut World, random: &mut Prng) -> Result<Box<dyn Condition>> {
    let rate = random.pick(&RATES_MBIT);
    let address = text(&world.cluster.file()?["nodes"][0], "endpoint")?.parse::<SocketAddr>()?.ip();
    note(&format!("  the storage nodes share {rate} Mbit/s"));
    // The class only separates this traffic from the rest.
    command::run("tc qdisc add dev lo root handle 1: htb")?;
    command::run("tc class add dev lo parent 1: classid 1:1 htb rate 1gbit")?;
    command::run(&format!("tc qdisc add dev lo parent 1:1 tbf rate {rate}mbit burst 32kb latency {QUEUE_MS}ms"))?;
    for side in ["src", "dst"] {
        command::run(&format!("tc filter add dev lo parent 1: protocol ip u32 match ip {side} {address} flowid 1:1"))?;
    }
    Ok(Box::new(ThinLink))
}
