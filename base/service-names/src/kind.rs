//! [`Kind`]: what distinguishes the kinds of services where they are otherwise treated alike.

use crate::{
    KEYSPACE_POOL, KEYSPACES_API_PORT, S3_API_PORT, S3_POOL, SERVICE_LABEL, SHARE_POOL, SHARES_API_PORT,
    TABLES_API_PORT, TABLES_POOL, part_in, part_label,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Share,
    Keyspace,
    S3Store,
    TableStore,
}

/// One row of the table of kinds. The methods of [`Kind`] explain its fields.
struct Description {
    pool: &'static str,
    noun: &'static str,
    command: &'static str,
    server_command: &'static str,
    api_port: u16,
    http_port: u16,
    has_parts: bool,
    is_mounted: bool,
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
    pub const ALL: [Kind; 4] = [Kind::Share, Kind::Keyspace, Kind::S3Store, Kind::TableStore];

    pub fn of_pool(pool: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.pool() == pool)
    }

    /// The kind with this [command](Kind::command), in any case.
    pub fn of_command(word: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.command().eq_ignore_ascii_case(word))
    }

    /// Also the component of its servers in Kubernetes.
    pub fn pool(self) -> &'static str {
        self.description().pool
    }

    /// For messages.
    pub fn noun(self) -> &'static str {
        self.description().noun
    }

    /// Its command in the command line, `KIND` in `KIND/NAME`, and the label `kind` of metrics.
    pub fn command(self) -> &'static str {
        self.description().command
    }

    /// The word after `holdfast serve`.
    pub fn server_command(self) -> &'static str {
        self.description().server_command
    }

    /// The default port of the API of its servers.
    pub fn api_port(self) -> u16 {
        self.description().api_port
    }

    /// The port of the probes and metrics of its servers.
    pub fn http_port(self) -> u16 {
        self.description().http_port
    }

    /// Otherwise a service is one volume, and has the name of that.
    pub fn has_parts(self) -> bool {
        self.description().has_parts
    }

    /// Whether its clients are hosts of the cluster. Otherwise they connect to a port.
    pub fn is_mounted(self) -> bool {
        self.description().is_mounted
    }

    fn description(self) -> Description {
        match self {
            Kind::Share => Description {
                pool: SHARE_POOL,
                noun: "share",
                command: "share",
                server_command: "share",
                api_port: SHARES_API_PORT,
                http_port: 7772,
                has_parts: false,
                is_mounted: true,
            },
            Kind::Keyspace => Description {
                pool: KEYSPACE_POOL,
                noun: "keyspace",
                command: "keyspace",
                server_command: "etcd",
                api_port: KEYSPACES_API_PORT,
                http_port: 7776,
                has_parts: false,
                is_mounted: false,
            },
            Kind::S3Store => Description {
                pool: S3_POOL,
                noun: "S3 store",
                command: "s3",
                server_command: "s3",
                api_port: S3_API_PORT,
                http_port: 7778,
                has_parts: true,
                is_mounted: false,
            },
            Kind::TableStore => Description {
                pool: TABLES_POOL,
                noun: "table store",
                command: "tables",
                server_command: "tables",
                api_port: TABLES_API_PORT,
                http_port: 7782,
                has_parts: true,
                is_mounted: false,
            },
        }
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
        !self.kind.is_mounted() && self.number == 0
    }

    /// Whether its volume has an index, which has to write in order to free space.
    pub fn has_index(self) -> bool {
        match self.kind {
            Kind::Share => false,
            Kind::S3Store => self.number == 0,
            Kind::Keyspace | Kind::TableStore => true,
        }
    }

    /// Whether both belong to one service of several volumes.
    pub fn is_sibling(self, other: Part<'_>) -> bool {
        self.kind.has_parts() && self.kind == other.kind && self.service == other.service
    }
}
