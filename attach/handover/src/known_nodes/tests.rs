use super::*;

/// A node whose address must not be empty.
#[derive(Clone, Debug, PartialEq)]
struct Entry(NodeId, String);

impl NodeEntry for Entry {
    fn parse(node: NodeId, address: &str) -> Option<Entry> {
        (!address.is_empty()).then(|| Entry(node, address.into()))
    }

    fn node(&self) -> NodeId {
        self.0
    }
}

fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16]).unwrap()
}

fn entries(numbers: impl IntoIterator<Item = u8>) -> Vec<Entry> {
    report(numbers).into_iter().map(|(node, address)| Entry(node, address)).collect()
}

fn report(numbers: impl IntoIterator<Item = u8>) -> Vec<(NodeId, String)> {
    numbers.into_iter().map(|number| (node(number), format!("node-{number}:7000"))).collect()
}

#[test]
fn a_move_changes_the_connections_and_is_noted_once_the_device_exists() {
    let mut nodes = KnownNodes::new(entries([1, 2, 2, 3]));
    assert_eq!((nodes.on_replicas(report([3, 2, 1])), nodes.take_note_due(true)), (Vec::new(), false));
    let changes = nodes.on_replicas(report([2, 3, 4, 4]));
    assert_eq!(changes, [NodeChange::Removed(node(1)), NodeChange::Added(Entry(node(4), "node-4:7000".into()))]);
    assert_eq!(nodes.noted(), entries([2, 3, 4]));
    assert_eq!([false, true, true].map(|has_note| nodes.take_note_due(has_note)), [false, true, false]);
}

#[test]
fn a_note_has_the_newest_nodes_of_a_long_search() {
    let mut nodes = KnownNodes::new(entries([1]));
    nodes.on_more_replicas(report(2..=20));
    assert_eq!((nodes.entries().len(), nodes.noted()), (20, &entries(5..=20)[..]));
}

#[test]
fn a_report_without_a_valid_address_leaves_the_note_as_it_is() {
    let mut nodes = KnownNodes::new(entries([1]));
    let changes = nodes.on_replicas(vec![(node(2), String::new())]);
    assert_eq!(changes, [NodeChange::Removed(node(1)), NodeChange::InvalidAddress(node(2), String::new())]);
    assert!(!nodes.take_note_due(true));
    assert_eq!(nodes.noted(), entries([1]));
}

#[test]
fn the_next_agent_starts_with_the_address_at_which_a_node_was_reached() {
    let mut nodes = KnownNodes::new(entries([1]));
    entries([1, 2]).into_iter().for_each(|entry| nodes.on_reached(entry));
    assert!(!nodes.take_note_due(true));
    let moved_node = Entry(node(1), "elsewhere:7000".into());
    nodes.on_reached(moved_node.clone());
    assert!(nodes.take_note_due(true));
    assert_eq!(nodes.noted(), [moved_node]);
}
