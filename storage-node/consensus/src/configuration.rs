//! Majorities, joint or not, and the validation of configurations.

use holdfast_types::id::ReplicaId;

use crate::entry::{Configuration, Member, Role};

/// The largest number of members of a configuration; of each side of a joint one.
pub const MEMBERS_MAX: usize = 16;

/// Why a configuration is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigurationError {
    #[error("members are not sorted by replica, or one is listed twice")]
    Unsorted,
    #[error("no voter")]
    NoVoter,
    #[error("more than {MEMBERS_MAX} members")]
    TooMany,
    #[error("witnesses are not supported yet")]
    Witness,
    #[error("min_data must be between 1 and the number of voters")]
    MinData,
    #[error("a proposed configuration must not be joint")]
    Joint,
    #[error("nothing would change")]
    Unchanged,
    #[error("the version of entries must be at least 1 and must not be lowered")]
    Version,
}

impl Configuration {
    pub fn validate(&self) -> Result<(), ConfigurationError> {
        validate_members(&self.members)?;
        if !self.outgoing.is_empty() {
            validate_members(&self.outgoing)?;
        }
        let voter_count = voters(&self.members).count();
        if self.min_data == 0 || usize::from(self.min_data) > voter_count {
            return Err(ConfigurationError::MinData);
        }
        if self.version == 0 {
            return Err(ConfigurationError::Version);
        }
        Ok(())
    }

    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `replica` votes on either side.
    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        voters(&self.members).chain(voters(&self.outgoing)).any(|voter| voter == replica)
    }

    /// Whether `replica` votes both before and after a change, if there is one.
    pub(crate) fn votes_on_each_side(&self, replica: ReplicaId) -> bool {
        let votes = |side: &[Member]| voters(side).any(|voter| voter == replica);
        votes(&self.members) && (!self.is_joint() || votes(&self.outgoing))
    }

    pub fn is_member(&self, replica: ReplicaId) -> bool {
        self.replicas().any(|member| member == replica)
    }

    /// All members of both sides; a member of both appears twice.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaId> {
        self.members.iter().chain(&self.outgoing).map(|member| member.replica)
    }

    /// Whether these replicas form a quorum; false while no voter is known.
    pub fn is_quorum(&self, replicas: impl Fn(ReplicaId) -> bool) -> bool {
        voters(&self.members).next().is_some() && self.agreed(replicas)
    }

    /// Whether this replica is the only voter, or during a change the only one of a side.
    pub fn is_sole_voter(&self, replica: ReplicaId) -> bool {
        self.will_be_sole_voter(replica) || voters(&self.outgoing).eq([replica])
    }

    /// Whether this replica is the only voter once a change, if there is one, is complete.
    pub(crate) fn will_be_sole_voter(&self, replica: ReplicaId) -> bool {
        voters(&self.members).eq([replica])
    }

    /// Whether these replicas include every voter of both sides except `excepted`.
    pub(crate) fn all_but(&self, excepted: ReplicaId, replicas: impl Fn(ReplicaId) -> bool) -> bool {
        voters(&self.members).chain(voters(&self.outgoing)).all(|voter| voter == excepted || replicas(voter))
    }

    /// Whether each majority of either side has one of these replicas.
    pub(crate) fn meets_every_majority(&self, replicas: impl Fn(ReplicaId) -> bool) -> bool {
        [&self.members, &self.outgoing].into_iter().all(|side| majority(side, |voter| !replicas(voter)) != Some(true))
    }

    /// The greatest value that a majority of the voters (of each side) have reached.
    pub fn agreed<T: Ord + Copy>(&self, value: impl Fn(ReplicaId) -> T) -> T {
        let incoming = majority(&self.members, &value).expect("a configuration in use has a voter");
        majority(&self.outgoing, &value).map_or(incoming, |outgoing| incoming.min(outgoing))
    }

    /// The greatest value that `min_data` replicas with data have reached.
    pub(crate) fn copied<T: Ord + Copy>(&self, value: impl Fn(ReplicaId) -> T) -> T {
        reached_by(&self.members, value, |_| usize::from(self.min_data)).expect("a configuration in use has a voter")
    }
}

fn voters(members: &[Member]) -> impl Iterator<Item = ReplicaId> {
    members.iter().filter(|member| member.role == Role::Voter).map(|member| member.replica)
}

fn majority<T: Ord + Copy>(members: &[Member], value: impl Fn(ReplicaId) -> T) -> Option<T> {
    reached_by(members, value, |voter_count| voter_count / 2 + 1)
}

/// The greatest value that so many of the voters have reached; `None` without voters.
fn reached_by<T: Ord + Copy>(
    members: &[Member],
    value: impl Fn(ReplicaId) -> T,
    how_many: impl FnOnce(usize) -> usize,
) -> Option<T> {
    let mut voters = voters(members).map(value);
    let (mut values, mut voter_count) = ([voters.next()?; MEMBERS_MAX], 1);
    for value in voters {
        values[voter_count] = value;
        voter_count += 1;
    }
    values[..voter_count].sort_unstable();
    Some(values[voter_count - how_many(voter_count)])
}

fn validate_members(members: &[Member]) -> Result<(), ConfigurationError> {
    if members.len() > MEMBERS_MAX {
        return Err(ConfigurationError::TooMany);
    }
    if members.windows(2).any(|pair| pair[0].replica >= pair[1].replica) {
        return Err(ConfigurationError::Unsorted);
    }
    if members.iter().any(|member| member.role == Role::Witness) {
        return Err(ConfigurationError::Witness);
    }
    if voters(members).next().is_none() {
        return Err(ConfigurationError::NoVoter);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use holdfast_types::id::NodeId;

    use super::*;

    fn replica(n: u8) -> ReplicaId {
        ReplicaId::from_bytes([n; 16]).expect("not zero")
    }

    fn voting(ids: &[u8]) -> Vec<Member> {
        let node = |n| NodeId::from_bytes([n; 16]).expect("not zero");
        ids.iter().map(|n| Member { replica: replica(*n), node: node(*n), role: Role::Voter }).collect()
    }

    fn three() -> Configuration {
        Configuration { members: voting(&[1, 2, 3]), outgoing: vec![], min_data: 1, version: 1 }
    }

    #[test]
    fn agreed_is_reached_by_a_majority_of_each_side() {
        for (incoming, outgoing, expected) in [
            (&[3][..], &[][..], 3),
            (&[3, 4], &[], 3),
            (&[3, 4, 5], &[], 4),
            (&[2, 3, 4, 5], &[], 3),
            (&[1, 2, 3, 4, 5], &[], 3),
            (&[3, 4, 5], &[1, 2, 3], 2),
            (&[3, 4, 5], &[7, 8, 9], 4),
        ] {
            let configuration = Configuration { members: voting(incoming), outgoing: voting(outgoing), ..three() };
            assert_eq!(configuration.agreed(|id| id.to_bytes()[0]), expected, "{incoming:?} {outgoing:?}");
        }
    }

    #[test]
    fn copied_is_reached_by_min_data_replicas() {
        for (min_data, expected) in [(1, 5), (2, 4), (3, 3)] {
            let configuration = Configuration { members: voting(&[3, 4, 5]), min_data, ..three() };
            assert_eq!(configuration.copied(|id| id.to_bytes()[0]), expected);
        }
    }

    #[test]
    fn invalid_configurations_are_refused() {
        let good = Configuration { min_data: 2, ..three() };
        assert_eq!(good.validate(), Ok(()));
        let with = |change: &dyn Fn(&mut Configuration)| {
            let mut configuration = good.clone();
            change(&mut configuration);
            configuration.validate()
        };
        assert_eq!(with(&|c| c.members.swap(0, 1)), Err(ConfigurationError::Unsorted));
        assert_eq!(with(&|c| c.outgoing = voting(&[2, 2])), Err(ConfigurationError::Unsorted));
        assert_eq!(with(&|c| c.members.clear()), Err(ConfigurationError::NoVoter));
        assert_eq!(with(&|c| c.members[0].role = Role::Witness), Err(ConfigurationError::Witness));
        assert_eq!(with(&|c| c.min_data = 0), Err(ConfigurationError::MinData));
        assert_eq!(with(&|c| c.min_data = 4), Err(ConfigurationError::MinData));
        assert_eq!(with(&|c| c.version = 0), Err(ConfigurationError::Version));
        assert_eq!(with(&|c| c.members = voting(&(1..=17).collect::<Vec<_>>())), Err(ConfigurationError::TooMany));
    }
}
