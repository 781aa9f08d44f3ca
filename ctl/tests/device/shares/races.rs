//! Hosts that use one name or one file at the same time, without any lock.

use std::assert_matches;
use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Write as _};
use std::thread;

use super::{Share, append_to};

const ROUNDS: usize = 400;

#[test]
fn a_name_opens_while_others_replace_or_remove_its_file_needs_root_needs_fuse() {
    let share = Share::new("256Mi");
    let [here, there] = &share.paths("current");
    fs::write(here, "content").unwrap();
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for _ in 0..ROUNDS {
                fs::write(here.with_extension("new"), "content").unwrap();
                fs::rename(here.with_extension("new"), here).unwrap();
            }
        });
        while !writer.is_finished() {
            assert_eq!([here, there].map(|path| fs::read_to_string(path).unwrap()), ["content"; 2]);
        }
        for path in share.paths("lock") {
            scope.spawn(move || {
                for _ in 0..ROUNDS {
                    File::create(&path).unwrap();
                    assert_matches!(
                        fs::remove_file(&path).map_err(|error| error.kind()),
                        Ok(()) | Err(ErrorKind::NotFound)
                    );
                }
            });
        }
    });
}

#[test]
fn the_creator_of_a_directory_finds_every_name_that_it_gets_needs_root_needs_fuse() {
    let share = Share::new("256Mi");
    for round in 0..ROUNDS / 10 {
        let [here, there] = &share.paths(round.to_string());
        thread::scope(|scope| {
            scope.spawn(|| {
                fs::create_dir_all(there).unwrap();
                fs::write(there.join("created"), "").unwrap();
                fs::write(there.with_extension("new"), "").unwrap();
                fs::rename(there.with_extension("new"), there.join("moved")).unwrap();
            });
            fs::create_dir_all(here).unwrap();
            fs::write(here.join("own"), "").unwrap();
        });
        assert_eq!(
            ["created", "moved", "own", "missing"].map(|name| here.join(name).exists()),
            [true, true, true, false]
        );
    }
}

#[test]
fn readers_of_a_growing_file_get_only_what_was_written_needs_root_needs_fuse() {
    const LINE: &[u8] = &[b'x'; 37];
    let share = Share::new("256Mi");
    let paths = share.paths("log");
    let mut log = append_to(&paths[0]);
    thread::scope(|scope| {
        for path in paths.iter().cycle().take(6) {
            scope.spawn(move || {
                let mut file = File::open(path).unwrap();
                let mut read_bytes = 0;
                let mut buffer = [0; 8192];
                while read_bytes < ROUNDS * LINE.len() {
                    let length = file.read(&mut buffer).unwrap();
                    assert!(!buffer[..length].contains(&0), "{} has zeroes after byte {read_bytes}", path.display());
                    read_bytes += length;
                    thread::yield_now();
                }
            });
        }
        (0..ROUNDS).for_each(|_| log.write_all(LINE).and_then(|()| log.sync_data()).unwrap());
    });
}
