//! How full a service is. Conditions, `explain` and the console all judge by this. At 100 it refuses what needs space.

use crate::v1;

/// ext4 refuses writes before its last blocks are taken.
const SHARE_FULL_BELOW_BYTES: u64 = 1 << 20;

impl v1::ShareStatus {
    pub fn used_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.available_bytes)
    }

    pub fn used_percent(&self) -> u8 {
        percent(self.used_bytes(), self.capacity_bytes.saturating_sub(SHARE_FULL_BELOW_BYTES))
    }
}

impl v1::KeyspaceStatus {
    pub fn used_percent(&self) -> u8 {
        percent(self.used_bytes, self.quota_bytes)
    }
}

impl v1::S3StoreStatus {
    /// Whether it uses more volumes than this, with that of its index.
    pub fn lacks_volume(&self, volume_count: usize) -> bool {
        self.data_volumes as usize >= volume_count
    }

    /// Of its data volumes or of its index, whichever is fuller.
    pub fn used_percent(&self) -> u8 {
        percent(self.used_bytes, self.size_bytes).max(percent(self.index_bytes, self.index_quota_bytes))
    }
}

impl v1::TableStoreStatus {
    /// Whether it uses more volumes than this.
    pub fn lacks_volume(&self, volume_count: usize) -> bool {
        self.parts.len() > volume_count
    }

    /// Of its fullest part.
    pub fn used_percent(&self) -> u8 {
        self.parts.iter().map(v1::TablePart::used_percent).max().unwrap_or(0)
    }
}

impl v1::TablePart {
    pub fn used_percent(&self) -> u8 {
        if self.full { 100 } else { percent(self.used_bytes, self.quota_bytes) }
    }
}

fn percent(used_bytes: u64, size_bytes: u64) -> u8 {
    (used_bytes.saturating_mul(100) / size_bytes.max(1)).min(100) as u8
}
