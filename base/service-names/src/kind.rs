//! [`Kind`]: what distinguishes shares, keyspaces and S3 stores where they are otherwise treated alike.

use crate::{KEYSPACE_POOL, S3_POOL, SERVICE_LABEL, SHARE_POOL, part_in, part_label};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Share,
    Keyspace,
    S3Store,
}

/// The place of a volume in its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Part<'a> {
    pub kind: Kind,
    pub service: &'a str,
    /// The server of part 0 answers for the whole service.
    pub number: u8,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::Share, Kind::Keyspace, Kind::S3Store];

    pub fn pool(self) -> &'static str {
        match self {
            Kind::Share => SHARE_POOL,
            Kind::Keyspace => KEYSPACE_POOL,
            Kind::S3Store => S3_POOL,
        }
    }

    /// For messages.
    pub fn noun(self) -> &'static str {
        match self {
            Kind::Share => "share",
            Kind::Keyspace => "keyspace",
            Kind::S3Store => "S3 store",
        }
    }

    /// Its command in the command line, and `KIND` in `KIND/NAME`.
    pub fn command(self) -> &'static str {
        match self {
            Kind::Share => "share",
            Kind::Keyspace => "keyspace",
            Kind::S3Store => "s3",
        }
    }

    /// Otherwise a service is one volume, and has the name of that.
    pub fn has_parts(self) -> bool {
        self == Kind::S3Store
    }
}

impl<'a> Part<'a> {
    pub fn of(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> Option<Part<'a>> {
        Part::parse(labels.into_iter().find(|(key, _)| *key == SERVICE_LABEL)?.1)
    }

    /// From the value of [`SERVICE_LABEL`].
    pub fn parse(label: &'a str) -> Option<Part<'a>> {
        Kind::ALL.into_iter().find_map(|kind| {
            let (service, number) = part_in(kind.pool(), label)?;
            Some(Part { kind, service, number })
        })
    }

    pub fn label(self) -> (String, String) {
        part_label(self.kind.pool(), self.service, self.number)
    }

    /// The name that the command line gives a new volume.
    pub fn volume_name(self) -> String {
        if self.kind.has_parts() {
            format!("{}-{}-{}", self.service, self.kind.command(), self.number)
        } else {
            self.service.to_owned()
        }
    }

    /// Whether its volume needs a [`PORT_LABEL`](crate::PORT_LABEL).
    pub fn has_port(self) -> bool {
        self.kind != Kind::Share && self.number == 0
    }

    /// Whether both belong to one service of several volumes.
    pub fn is_sibling(self, other: Part<'_>) -> bool {
        self.kind.has_parts() && self.kind == other.kind && self.service == other.service
    }
}
