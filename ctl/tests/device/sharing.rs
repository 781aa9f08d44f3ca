//! Devices of one volume on several hosts.

use std::fs::{self, OpenOptions};
use std::io::Write as _;

use crate::world::{World, block_of, read_device, sized};

#[test]
fn a_reader_gets_a_read_only_device_and_sees_what_a_writer_wrote_needs_root_needs_fuse() {
    let world = World::new();
    let attach =
        |more: &[&str]| world.run(&[&["attach", "v", "--device", "--shared"], more].concat()).trim().to_owned();
    let (writer, reader) = (attach(&[]), attach(&["--read-only", "--agent", "reader"]));
    let write = |device: &str, number| {
        let mut file = OpenOptions::new().write(true).open(device)?;
        file.write_all(&block_of(number)).and_then(|()| file.sync_all())
    };
    for number in [1, 2] {
        write(&writer, number).unwrap();
        write(&reader, 3).expect_err("it is read-only");
        assert_eq!(read_device(&reader, 1), block_of(number));
    }
    assert_eq!(fs::read_to_string(format!("/sys/block/{}/ro", &reader["/dev/".len()..])).unwrap(), "1\n");
    world.run(&["volume", "resize", "v", "--size", "600Mi"]);
    sized(&writer, 600 << 20);
    sized(&reader, 600 << 20);
    world.run(&["detach", "v", "--agent", "reader"]);
    write(&writer, 4).unwrap();
}
