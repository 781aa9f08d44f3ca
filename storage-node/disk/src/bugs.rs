//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A block device is opened although another process has it open through another device node.
    DEVICE_OPENED_TWICE,
    /// A regular file is created where a block device is missing.
    FILE_IN_PLACE_OF_DEVICE,
    /// An operation that the kernel refused for lack of memory or requests counts as a fault of the disk.
    BUSY_KERNEL_FAILS_DISK,
}
