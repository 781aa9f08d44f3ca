//! [`Report`]: a share, a keyspace or a store as its server sees it, and the problem that follows from that.

use std::time::Duration;

use holdfast_reasons::{Place, Reason as Code};
use holdfast_service_names::{Kind, Part};
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::v1;

use crate::Reason;

/// From this share of its size on, a service needs attention.
pub const NEARLY_FULL_PERCENT: u8 = 85;
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// It has no setting, certificate or key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    pub used_bytes: u64,
    pub size_bytes: u64,
    pub used_percent: u8,
    /// The hosts of a share, or the connections and watchers of a keyspace.
    pub clients: String,
    pub is_importing: bool,
    /// The number of volumes that it uses besides the first one.
    pub further_volumes: usize,
    /// Why its volumes do not belong together.
    pub mismatch: Option<String>,
    /// The numbers of its parts whose servers have not answered.
    pub silent_parts: Vec<u32>,
    /// The number of tables of a table store.
    pub table_count: u64,
    /// A part of a table store refuses writes because its disks are full.
    pub are_disks_full: bool,
}

/// A service that is judged.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    pub kind: Kind,
    /// By which commands find it.
    pub name: &'a str,
    /// By which people know it, such as the name of its claim.
    pub title: &'a str,
    /// How many of its volumes exist.
    pub volume_count: usize,
}

impl Report {
    /// `volume` is the first one of the service, with its holder.
    pub async fn read(client: &Client, kind: Kind, volume: &v1::Volume) -> Result<Report, CallError> {
        Ok(match kind {
            Kind::Share => Report::from(&client.share(&volume.server()?, &volume.volume_id).await?),
            Kind::Keyspace => Report::from(&client.keyspace(volume).await?),
            Kind::S3Store => Report::from(&client.s3_store(volume).await?),
            Kind::TableStore => Report::from(&client.table_store(volume).await?),
        })
    }
}

impl From<&v1::ShareStatus> for Report {
    fn from(share: &v1::ShareStatus) -> Report {
        Report {
            used_bytes: share.used_bytes(),
            size_bytes: share.capacity_bytes,
            used_percent: share.used_percent(),
            clients: share.connected_hosts.join(", "),
            ..Report::default()
        }
    }
}

impl From<&v1::KeyspaceStatus> for Report {
    fn from(keyspace: &v1::KeyspaceStatus) -> Report {
        Report {
            used_bytes: keyspace.used_bytes,
            size_bytes: keyspace.quota_bytes,
            used_percent: keyspace.used_percent(),
            clients: format!("connections: {}, watchers: {}", keyspace.connections, keyspace.watchers),
            is_importing: keyspace.is_importing,
            ..Report::default()
        }
    }
}

impl From<&v1::S3StoreStatus> for Report {
    fn from(store: &v1::S3StoreStatus) -> Report {
        Report {
            used_bytes: store.used_bytes,
            size_bytes: store.size_bytes,
            used_percent: store.used_percent(),
            further_volumes: store.data_volumes as usize,
            ..Report::default()
        }
    }
}

impl From<&v1::TableStoreStatus> for Report {
    fn from(store: &v1::TableStoreStatus) -> Report {
        let silent_parts: Vec<_> = store.parts.iter().filter(|part| !part.answered).map(|part| part.number).collect();
        let is_refused = !store.served && silent_parts.is_empty() && !store.problems.is_empty();
        Report {
            used_bytes: store.used_bytes,
            size_bytes: store.size_bytes,
            used_percent: store.used_percent(),
            further_volumes: store.parts.len().saturating_sub(1),
            mismatch: is_refused.then(|| store.problems.join("; ")),
            silent_parts,
            table_count: store.table_count,
            are_disks_full: store.parts.iter().any(|part| part.disks_full),
            ..Report::default()
        }
    }
}

/// The field `reason` of a listed service, as a volume has one. `volumes`: all of it, in their order, with their holders.
pub fn reason_of(volumes: &[v1::Volume], report: Result<impl Into<Report>, &String>) -> Option<Reason> {
    let first = volumes.first()?;
    let part = first.part()?;
    let subject = Subject::new(part, &first.name, volumes.len());
    let unserved = volumes.iter().find_map(|volume| volume.unserved.as_ref()).map(Reason::from);
    match report {
        _ if part.number > 0 => Some(subject.missing_volume()),
        _ if unserved.is_some() => unserved,
        Ok(report) => subject.problem(&report.into()),
        Err(why) => Some(subject.silence(why)),
    }
}

/// The reason of a full service of this kind, and what its clients notice.
pub fn when_full(kind: Kind) -> (Code, &'static str) {
    match kind {
        Kind::Share => (Code::ShareFull, "writes that need space fail"),
        Kind::Keyspace => (Code::KeyspaceFull, "it refuses puts"),
        Kind::S3Store => (Code::StoreFull, "it refuses uploads"),
        Kind::TableStore => (Code::TableStoreFull, "it refuses writes that need space"),
    }
}

/// Awaits calls to a server for as long as a person would.
pub async fn in_time<T>(calls: impl Future<Output = Result<T, CallError>>) -> Result<T, String> {
    match tokio::time::timeout(ANSWER_WITHIN, calls).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err("its server did not answer within three seconds".to_owned()),
    }
}

impl<'a> Subject<'a> {
    pub fn new(part: Part<'a>, volume_name: &'a str, volume_count: usize) -> Subject<'a> {
        let name = if part.kind.has_parts() { part.service } else { volume_name };
        Subject { kind: part.kind, name, title: name, volume_count }
    }

    /// What its clients notice, or soon will, although its volumes are healthy.
    pub fn problem(&self, report: &Report) -> Option<Reason> {
        if self.volume_count <= report.further_volumes {
            return Some(self.missing_volume());
        }
        if let Some(mismatch) = &report.mismatch {
            return Some(self.reason(Code::PartsDiffer, &format!("refuses its clients: {mismatch}")));
        }
        if let Some(part) = report.silent_parts.first() {
            return Some(self.silence(&format!("the server of its part {part} has not answered")));
        }
        if report.is_importing {
            return Some(self.reason(Code::Importing, "refuses its clients until an import has finished"));
        }
        let (code, effect) = when_full(self.kind);
        match report.used_percent {
            _ if report.are_disks_full => {
                let full = self.reason(code, &format!("is on full disks, so {effect}"));
                Some(Reason { action: "add a disk, or delete items, volumes or snapshots".into(), ..full })
            }
            100.. => Some(self.reason(code, &format!("is full, so {effect}"))),
            percent @ NEARLY_FULL_PERCENT.. => {
                let filling = self.reason(Code::ServiceFilling, &format!("uses {percent} % of its size"));
                Some(Reason { action: self.action(code), ..filling })
            }
            _ => None,
        }
    }

    pub fn missing_volume(&self) -> Reason {
        self.reason(Code::VolumeLost, "lacks one of its volumes")
    }

    /// Its server has given no report.
    pub fn silence(&self, why: &str) -> Reason {
        self.reason(Code::NoAnswer, &format!("does not report its state: {why}"))
    }

    fn reason(&self, code: Code, predicate: &str) -> Reason {
        Reason {
            code: code.to_string(),
            message: format!("{} {} {predicate}", self.kind.noun(), self.title),
            action: self.action(code),
            subject: format!("{}/{}", self.kind.command(), self.name),
        }
    }

    fn action(&self, code: Code) -> String {
        code.meaning_at(Place::Explain).action.replace("NAME", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_serious_problem_of_a_service_is_reported() {
        let store = Subject::new(Part::parse("s3/files/0").unwrap(), "pvc-1", 3);
        let problem = |used_percent, further_volumes| {
            store.problem(&Report { used_percent, further_volumes, ..Report::default() }).unwrap_or_default()
        };
        assert_eq!(
            [84, 85, 99, 100].map(|it| problem(it, 2).code),
            ["", "ServiceFilling", "ServiceFilling", "StoreFull"]
        );
        assert_eq!(problem(100, 3).message, "S3 store files lacks one of its volumes");
        assert!(problem(85, 2).action.contains("s3 set files --size"));
    }

    #[test]
    fn a_table_store_on_full_disks_points_to_the_disks() {
        let subject = Subject::new(Part::parse("tables/app/0").unwrap(), "pvc-1", 1);
        let names_disks = |disks_full| {
            let part = v1::TablePart { answered: true, full: true, disks_full, ..Default::default() };
            let store = v1::TableStoreStatus { parts: vec![part], ..Default::default() };
            subject.problem(&Report::from(&store)).unwrap().action.contains("add a disk")
        };
        assert_eq!([true, false].map(names_disks), [true, false]);
    }

    #[test]
    fn a_table_store_is_judged_by_its_worst_part() {
        let subject = Subject::new(Part::parse("tables/app.shop/0").unwrap(), "pvc-1", 2);
        let code_after = |change: fn(&mut v1::TableStoreStatus)| {
            let part = v1::TablePart { answered: true, quota_bytes: 100, ..Default::default() };
            let mut store = v1::TableStoreStatus { parts: vec![part; 2], ..Default::default() };
            change(&mut store);
            subject.problem(&Report::from(&store)).unwrap_or_default().code
        };
        assert_eq!(code_after(|_| {}), "");
        assert_eq!(code_after(|store| store.parts[1].used_bytes = 90), "ServiceFilling");
        assert_eq!(code_after(|store| store.parts[1].full = true), "TableStoreFull");
        assert_eq!(code_after(|store| store.parts[1].answered = false), "NoAnswer");
        assert_eq!(code_after(|store| store.problems.push("part 1 is older".into())), "PartsDiffer");
        assert_eq!(code_after(|store| store.parts.push(v1::TablePart::default())), "VolumeLost");
    }
}
