//! [`Check`]: compares the rows of a keyspace with each other. It names revisions, and no keys.

use holdfast_wire_etcd::{Error, pb};

use crate::key_range::KeyRange;
use crate::rows::{
    ATTACHMENTS, CHANGES, Change, HISTORY, KEYS, LEASES, ROLES, ROW_COST, USERS, Version, attachment_row, decode,
    history_row, lease_row, row, span,
};
use crate::store::Store;

const PROBLEMS_MAX: usize = 100;

#[derive(Debug, Default)]
pub struct Check {
    pub problems: Vec<String>,
    pub keys: u64,
    pub versions: u64,
    pub leases: u64,
    leased_keys: u64,
    used_bytes: u64,
}

impl Check {
    fn note(&mut self, problem: String) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
        }
    }

    fn compare(&mut self, what: &str, expected: u64, found: u64) {
        if expected != found {
            self.note(format!("it must have {expected} {what}, and has {found}"));
        }
    }
}

impl Store<'_> {
    /// Reads every row. Its memory does not grow with the keyspace.
    pub fn check(&self) -> Result<Check, Error> {
        if self.state.is_importing {
            return Err(Error::Importing);
        }
        let mut check = Check::default();
        self.scan(span(CHANGES, &KeyRange::all()), |_, value| {
            self.check_change(&decode(value)?, &mut check).map(|()| true)
        })?;
        let count = |table| self.sum_of(table, |_| 1);
        check.leases = count(LEASES)?;
        check.used_bytes += check.leases * ROW_COST;
        for table in [USERS, ROLES] {
            check.used_bytes += self.sum_of(table, |value| value.len() as u64 + ROW_COST)?;
        }
        check.compare("values", count(KEYS)? + count(HISTORY)?, check.versions);
        check.compare("keys with a lease", count(ATTACHMENTS)?, check.leased_keys);
        check.compare("leases", self.state.leases, check.leases);
        check.compare("bytes", self.state.used_bytes, check.used_bytes);
        Ok(check)
    }

    fn check_change(&self, Change { key, version, value, .. }: &Change, check: &mut Check) -> Result<(), Error> {
        let Version { modified, index, lease, .. } = *version;
        check.versions += 1;
        check.used_bytes += version.cost(key);
        if modified > self.state.revision || value.len() != version.value_bytes as usize {
            check.note(format!("a value of revision {modified} has a wrong length, or is of the future"));
        }
        if self.get(&row(KEYS, key))? != Some(*version) {
            if self.get(&history_row(key, modified, index))? != Some(*version) {
                check.note(format!("a value of revision {modified} belongs to no key"));
            }
            return Ok(());
        }
        check.keys += u64::from(!version.is_deletion());
        if lease != 0 {
            check.leased_keys += 1;
            let has_lease = self.get::<pb::Lease>(&lease_row(lease))?.is_some();
            if !has_lease || self.get::<()>(&attachment_row(lease, key))?.is_none() {
                check.note(format!("a key of revision {modified} would outlive its lease {lease:x}"));
            }
        }
        Ok(())
    }

    fn sum_of(&self, table: u8, weight: impl Fn(&[u8]) -> u64) -> Result<u64, Error> {
        let mut sum = 0;
        self.scan(span(table, &KeyRange::all()), |_, value| {
            sum += weight(value);
            Ok(true)
        })?;
        Ok(sum)
    }
}
