//! The snapshot handle of a backup: `backup:STORE/LINE/ID`. It is valid in every cluster with a BackupStore of that name.

use holdfast_crds::{BackupSource, VolumeBackup};
use holdfast_types::id::VolumeId;

use crate::names;

const PREFIX: &str = "backup:";
const ID_DIGITS: usize = 24;

pub fn of(BackupSource { store, line, id, .. }: &BackupSource) -> String {
    format!("{PREFIX}{store}/{line}/{id}")
}

pub fn parse(handle: &str) -> Option<BackupSource> {
    let [store, line, id] = handle.trim().strip_prefix(PREFIX)?.split('/').collect::<Vec<_>>()[..] else { return None };
    let is_id = id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let line = line.parse::<VolumeId>().ok().filter(|_| is_id && names::is_label(store))?.to_string();
    Some(BackupSource { store: store.into(), line, id: id.to_ascii_lowercase(), read_back: false })
}

/// `None` until the snapshot of the backup is taken.
pub fn source(backup: &VolumeBackup) -> Option<BackupSource> {
    let status = backup.status.as_ref()?;
    let (line, id) = (status.line.clone()?, status.backup_id.clone()?);
    Some(BackupSource { store: backup.spec.store.clone(), line, id, read_back: false })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_handle_of_a_backup_is_parsed() {
        let handle = "backup:s3/00112233-4455-6677-8899-aabbccddeeff/01a3185c5001000000000000";
        assert_eq!(parse(handle).as_ref().map(of).as_deref(), Some(handle));
        for other in ["", "backup:", &handle[1..], &handle[..handle.len() - 1], &handle.replace("s3", "../x")] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
