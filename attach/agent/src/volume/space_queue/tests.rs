use bytes::Bytes;

use super::*;

struct World {
    queue: SpaceQueue,
    now: Timestamp,
}

impl World {
    fn new(wait_max: Option<Duration>) -> World {
        let mut queue = SpaceQueue::new(wait_max);
        queue.set_when_full(WhenFull::Wait);
        World { queue, now: Timestamp::ZERO }
    }

    /// Each write has the block of its identifier.
    fn with_refused(ids: Range<u64>) -> World {
        let mut world = World::new(None);
        for id in ids {
            assert!(world.write(id, id));
            assert!(!world.answer(id, Err(Error::NoSpace)));
        }
        world
    }

    fn submit(&mut self, id: u64, operation: Operation) -> bool {
        self.queue.on_submit(self.now, &Request { id: RequestId(id), operation })
    }

    fn write(&mut self, id: u64, block: u64) -> bool {
        self.submit(id, Operation::Write { offset: block * 512, data: vec![1; 512].into() })
    }

    fn answer(&mut self, id: u64, result: Result<(), Error>) -> bool {
        self.queue.on_completion(self.now, &Completion { id: RequestId(id), result: result.map(|()| Bytes::new()) })
    }

    fn sent(&mut self) -> Vec<u64> {
        let id = |step| match step {
            Step::Send(request) => request.id.0,
            Step::Fail(id) => panic!("{id:?} has failed"),
        };
        std::iter::from_fn(|| self.queue.poll()).map(id).collect()
    }

    fn sent_at_deadline(&mut self) -> Vec<u64> {
        self.now = self.queue.deadline().unwrap();
        self.queue.on_deadline(self.now);
        self.sent()
    }
}

#[test]
fn one_write_is_tried_at_each_interval_and_all_after_the_first_that_ends() {
    for result in [Ok(()), Err(Error::Fenced)] {
        let mut world = World::with_refused(0..3);
        for round in 0..99 {
            assert!(world.sent().is_empty());
            assert_eq!(world.queue.held_bytes(), 3 * 512);
            assert_eq!(world.sent_at_deadline(), [round % 3]);
            assert!(!world.answer(round % 3, Err(Error::NoSpace)));
        }
        assert_eq!(world.now, Timestamp::ZERO + 99 * RETRY_INTERVAL);
        assert!(world.queue.waits_for_space(world.now));
        assert!(!world.queue.waits_for_space(world.now + REFUSAL_COUNTS_FOR));
        assert_eq!(world.sent_at_deadline(), [0]);
        assert!(world.answer(0, result));
        assert_eq!(world.sent(), [1, 2]);
        assert!(world.answer(1, result) && world.answer(2, result));
        assert_eq!((world.queue.deadline(), world.queue.held_bytes(), world.queue.delayed_count()), (None, 0, 0));
    }
}

#[test]
fn a_write_is_not_sent_again_while_its_refused_attempt_could_stay_in_the_window() {
    let mut world = World::new(None);
    assert!(world.write(1, 1) && world.write(2, 2) && world.write(3, 3));
    assert!(!world.answer(2, Err(Error::NoSpace)));
    assert!(world.sent_at_deadline().is_empty());
    assert!(world.answer(1, Ok(())));
    assert_eq!(world.sent(), [2]);
}

#[test]
fn only_mutations_that_overlap_a_waiting_one_stay_behind_it() {
    let mut world = World::with_refused(0..1);
    assert!(world.submit(1, Operation::Read { offset: 0, length: 512 }));
    assert!(world.submit(2, Operation::Discard { offset: 512, length: 512 }));
    assert!(world.answer(1, Ok(())) && world.answer(2, Ok(())));
    assert!(!world.submit(3, Operation::Discard { offset: 0, length: 1024 }));
    assert!(!world.write(4, 1));
    assert_eq!(world.sent_at_deadline(), [0]);
    assert!(world.answer(0, Ok(())));
    assert_eq!(world.sent(), [3]);
    assert!(world.answer(3, Ok(())));
    assert_eq!(world.sent(), [4]);
}

#[test]
fn a_write_fails_after_its_time_limit_or_if_that_was_chosen() {
    let mut world = World::new(Some(RETRY_INTERVAL));
    assert!(world.write(0, 0) && !world.answer(0, Err(Error::NoSpace)));
    assert_eq!(world.sent_at_deadline(), [0]);
    assert!(world.answer(0, Err(Error::NoSpace)));

    let mut world = World::with_refused(0..1);
    world.queue.set_when_full(WhenFull::Fail);
    assert_eq!(world.sent(), [0]);
    assert!(world.answer(0, Err(Error::NoSpace)) && world.write(1, 1));
}

#[test]
fn nothing_is_written_after_a_write_that_a_forced_detach_has_given_up() {
    let mut waited = World::with_refused(0..1);
    waited.queue.set_when_full(WhenFull::Stop);
    assert_eq!(waited.queue.poll(), Some(Step::Fail(RequestId(0))));
    let mut refused_later = World::new(None);
    refused_later.queue.set_when_full(WhenFull::Stop);
    assert!(refused_later.write(0, 0) && refused_later.answer(0, Err(Error::NoSpace)));
    for mut world in [waited, refused_later] {
        assert!(!world.write(1, 1));
        assert_eq!(world.queue.poll(), Some(Step::Fail(RequestId(1))));
        assert_eq!((world.queue.poll(), world.queue.held_bytes()), (None, 0));
    }
}
