//! The numbers of the peer messages. A number is never reused for another message.

pub const HEARTBEAT: u16 = 0x0301;
pub const HEARTBEAT_REPLY: u16 = 0x0302;
pub const RAFT: u16 = 0x0303;
pub const CONTROL: u16 = 0x0304;
pub const DELTA: u16 = 0x0305;
pub const REPAIR_REQUEST: u16 = 0x0306;
pub const REPAIR_REPLY: u16 = 0x0307;
pub const DISK_LIFE: u16 = 0x0308;
pub const DISK_REMEMBERED: u16 = 0x0309;
pub const BETWEEN_DISKS: u16 = 0x030a;
pub const DISKS: u16 = 0x030b;
pub const HEARTBEATS: u16 = 0x030c;
pub const SIDE_OPENED: u16 = 0x030d;
