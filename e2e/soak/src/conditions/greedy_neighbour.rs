//! Another volume writes bursts of large requests. On slow disks or a thin link, it takes all that it gets.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_testkit_random::Prng;

use crate::command;
use crate::condition::Condition;
use crate::home::note;
use crate::world::World;

const VOLUME: &str = "greedy";
const BURSTS_MIB: [u64; 2] = [8, 16];
/// Without it, the neighbour would take the processors of the host, which no storage can prevent.
const PAUSE: Duration = Duration::from_secs(1);

struct GreedyNeighbour {
    stop: Sender<()>,
    writer: Option<JoinHandle<Result<()>>>,
}

impl Condition for GreedyNeighbour {
    fn end(&mut self, _: &mut World) -> Result<()> {
        // A writer that has failed does not listen any more.
        let _ = self.stop.send(());
        Ok(())
    }

    /// On a thin link, the last burst alone would take longer than an episode.
    fn clean_up(&mut self, world: &mut World) -> Result<()> {
        self.writer.take().expect("a condition ends once").join().expect("the writer does not panic")?;
        world.delete_neighbour(VOLUME)
    }
}

pub fn begin(world: &mut World, random: &mut Prng) -> Result<Box<dyn Condition>> {
    let burst_mib = *random.pick(&BURSTS_MIB);
    let device = world.create_neighbour(VOLUME, burst_mib)?;
    note(&format!("  a neighbour writes {burst_mib} MiB at a time"));
    let burst = format!("dd if=/dev/urandom of={device} bs={burst_mib}M count=1 iflag=fullblock oflag=direct");
    let (stop, stop_receiver) = mpsc::channel();
    let writer = thread::spawn(move || {
        while stop_receiver.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            if let Err(error) = command::run(&burst) {
                ensure!(error.to_string().contains("No space left"), error);
            }
        }
        Ok(())
    });
    Ok(Box::new(GreedyNeighbour { stop, writer: Some(writer) }))
}
