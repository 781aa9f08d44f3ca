//! Explains why the metadata plane has no leader, from what every storage node reports about itself and the others.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::v1;

/// Time for a node to answer. A slower node is treated as one that does not run.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// A node whose name the caller knows.
pub struct KnownNode {
    pub id: String,
    pub name: String,
    pub api: String,
}

/// The result of one status request to every node.
#[derive(Default)]
struct Survey {
    /// One of each node that answered.
    answers: Vec<v1::StatusResponse>,
    /// Name or address of each node that did not answer, with the error.
    silent: Vec<(String, String)>,
    /// Names of nodes by identifier, as far as they are known.
    names: BTreeMap<String, String>,
}

/// Adds to the error which nodes are missing and what to do. `api` are the control APIs of the nodes.
pub async fn explain(client: &Client, api: &[String], known: &[KnownNode], error: &CallError) -> String {
    let query = |address: String| async move {
        let status = async {
            let mut node = client.node(&address).await.map_err(|error| error.to_string())?;
            node.status(v1::StatusRequest {}).await.map_err(|status| status.message().to_owned())
        };
        let answer = tokio::time::timeout(ANSWER_WITHIN, status).await;
        answer.unwrap_or_else(|_| Err(format!("{address} does not answer"))).map(|answer| answer.into_inner())
    };
    let mut survey = Survey::default();
    for node in known {
        survey.names.insert(node.id.clone(), node.name.clone());
    }
    for (address, answer) in api.iter().zip(join_all(api.iter().cloned().map(query)).await) {
        match answer {
            Ok(status) => {
                survey.names.insert(status.node_id.clone(), status.name.clone());
                survey.answers.push(status);
            }
            Err(why) => {
                let node = known.iter().find(|node| node.api == *address);
                survey.silent.push((node.map_or_else(|| address.clone(), |node| node.name.clone()), why));
            }
        }
    }
    format!("{error}; {}", survey.describe())
}

impl Survey {
    fn describe(&self) -> String {
        if self.answers.is_empty() {
            let silent: Vec<String> = self.silent.iter().map(|(name, why)| format!("{name}: {why}")).collect();
            return format!("no storage node answers ({}): start the storage nodes", silent.join("; "));
        }
        let members: Vec<&v1::MetadataStatus> = self.answers.iter().filter_map(|node| node.metadata.as_ref()).collect();
        let voters = members.iter().map(|member| member.voters as usize).max().unwrap_or(0);
        let needed = voters / 2 + 1;
        let mut text = match members.len() {
            0 => "none of the nodes that answer is a member of the metadata plane".to_owned(),
            there if there < needed => {
                format!("{there} of the {voters} members of the metadata plane answer, but {needed} are needed")
            }
            there => format!(
                "{there} of the {voters} members of the metadata plane answer, which is enough: either an election is \
                 running, or they cannot reach each other"
            ),
        };
        let missing = self.missing();
        for (name, since) in &missing {
            text.push_str(&format!("; {name} does not answer{since}"));
        }
        if !missing.is_empty() {
            text.push_str("; start the missing nodes or repair their network");
        }
        if members.len() < needed {
            text.push_str(
                "; `holdfast disk revive NODE` helps if disks have failed, `holdfast recover` if they are lost",
            );
        }
        text.push_str(
            ". Volumes work as long as most of their replicas answer, but nothing can be created or changed until then",
        );
        text
    }

    /// The nodes that do not answer, each with the time since when, as far as the other nodes know it.
    fn missing(&self) -> BTreeMap<String, String> {
        let mut missing: BTreeMap<String, String> = BTreeMap::new();
        let lost = self.answers.iter().flat_map(|node| &node.peers).filter(|peer| !peer.connected);
        for peer in lost.filter(|peer| self.answers.iter().all(|node| node.node_id != peer.node_id)) {
            let name = self.names.get(&peer.node_id).unwrap_or(&peer.peer_address).clone();
            let trouble = if peer.trouble.is_empty() { String::new() } else { format!(" ({})", peer.trouble) };
            missing.insert(name, format!(" for {} s{trouble}", peer.lasts_ns / 1_000_000_000));
        }
        for (name, why) in &self.silent {
            missing.entry(name.clone()).or_insert_with(|| format!(" ({why})"));
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, lost: &[&str]) -> v1::StatusResponse {
        let peer = |name: &&str| v1::PeerStatus {
            node_id: format!("id-{name}"),
            peer_address: format!("{name}:7700"),
            lasts_ns: 35_000_000_000,
            trouble: "cannot connect".into(),
            ..v1::PeerStatus::default()
        };
        v1::StatusResponse {
            node_id: format!("id-{name}"),
            name: name.into(),
            metadata: Some(v1::MetadataStatus { voters: 3, ..v1::MetadataStatus::default() }),
            peers: lost.iter().map(peer).collect(),
            ..v1::StatusResponse::default()
        }
    }

    #[test]
    fn it_names_missing_nodes_since_when_and_how_many_are_needed() {
        let names = [("id-b".to_owned(), "b".to_owned())].into();
        let silent = vec![("c".to_owned(), "refused".to_owned())];
        let text = Survey { answers: vec![node("a", &["b"])], silent, names }.describe();
        assert!(text.starts_with("1 of the 3 members of the metadata plane answer, but 2 are needed; "), "{text}");
        assert!(
            text.contains("b does not answer for 35 s (cannot connect); c does not answer (refused); start"),
            "{text}"
        );
    }

    #[test]
    fn a_node_that_answers_is_not_missing_though_another_lost_it() {
        let text = Survey { answers: vec![node("a", &["b"]), node("b", &["a"])], ..Survey::default() }.describe();
        assert!(text.contains("cannot reach each other") && !text.contains("does not answer"), "{text}");
        let silent = vec![("a".to_owned(), "refused".to_owned())];
        assert!(
            Survey { silent, ..Survey::default() }.describe().contains("no storage node answers (a: refused): start")
        );
    }
}
