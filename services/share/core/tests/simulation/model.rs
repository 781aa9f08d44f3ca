//! A model of ext4 with one directory: a journal of which a crash keeps any prefix, and data that is durable only when synced.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use holdfast_share_core::{Commit, Tree};
use holdfast_testkit_random::Prng;
use holdfast_wire_share::file::{Attributes, Change, NewFile, Node, Query, Usage, file_type};
use holdfast_wire_share::message::Answer;
use holdfast_wire_share::{Data, Errno, Name};

#[derive(Clone, Default)]
struct File {
    data: Rc<Vec<u8>>,
    synced: Rc<Vec<u8>>,
    user: u32,
}

#[derive(Clone, Default)]
struct State {
    files: BTreeMap<Node, File>,
    names: BTreeMap<Name, Node>,
    kept: BTreeSet<Node>,
    records: Rc<BTreeMap<usize, Rc<[u8]>>>,
}

#[derive(Default)]
pub struct Disk {
    state: State,
    /// The states that a crash may leave; the first one is durable.
    journal: Vec<State>,
    last_node: u64,
    /// Everything fails after this many further steps.
    pub steps_left: Option<u64>,
    pub is_full: bool,
    /// The server learns nothing about its space unless this is set.
    pub usage: Option<Usage>,
    pub commits: u32,
}

#[derive(Clone, Default)]
pub struct Model(pub Rc<RefCell<Disk>>);

pub struct ModelCommit {
    model: Model,
    has_record: bool,
}

impl State {
    fn links(&self, node: Node) -> u32 {
        self.names.values().chain(&self.kept).filter(|linked| **linked == node).count() as u32
    }
}

impl Disk {
    /// After the loss of power, or else after an unmount.
    pub fn mount(&mut self, power_loss: Option<&mut Prng>) {
        if let Some(prng) = power_loss {
            self.state = prng.pick(&self.journal).clone();
            self.state.files.values_mut().filter(|_| prng.one_in(2)).for_each(|file| file.data = file.synced.clone());
        }
        self.state.files.values_mut().for_each(|file| file.synced = file.data.clone());
        (self.journal, self.steps_left) = (vec![self.state.clone()], None);
    }

    pub fn read(&self, node: Node, offset: u64, length: u32) -> Result<Answer, Errno> {
        let data = &self.state.files.get(&node).ok_or(Errno::STALE)?.data;
        let data = data.get(offset as usize..).unwrap_or_default();
        Ok(Answer::Data(Data::from(&data[..data.len().min(length as usize)])))
    }

    pub fn hidden_links(&self) -> usize {
        self.state.kept.len()
    }

    fn step(&mut self) -> Result<(), Errno> {
        self.steps_left = self.steps_left.map(|left| left.checked_sub(1).ok_or(Errno::IO)).transpose()?;
        Ok(())
    }
}

impl Model {
    fn change_state(&self, change: impl FnOnce(&mut State) -> Result<(), Errno>) -> Result<(), Errno> {
        let disk = &mut *self.0.borrow_mut();
        disk.step()?;
        change(&mut disk.state)?;
        let unlinked: Vec<Node> =
            disk.state.files.keys().copied().filter(|node| disk.state.links(*node) == 0).collect();
        disk.state.files.retain(|node, _| !unlinked.contains(node));
        disk.journal.push(disk.state.clone());
        Ok(())
    }
}

impl Tree for Model {
    type Commit = ModelCommit;

    fn lookup(&mut self, _: Node, name: &Name) -> Result<Attributes, Errno> {
        let node = *self.0.borrow().state.names.get(name).ok_or(Errno::NOENT)?;
        self.attributes(node)
    }

    fn attributes(&mut self, node: Node) -> Result<Attributes, Errno> {
        let state = &self.0.borrow().state;
        let size_bytes = state.files.get(&node).ok_or(Errno::STALE)?.data.len() as u64;
        Ok(Attributes {
            node,
            size_bytes,
            mode: file_type::REGULAR,
            user: state.files[&node].user,
            links: state.links(node),
            ..Attributes::default()
        })
    }

    fn query(&mut self, _: &Query) -> Result<Answer, Errno> {
        self.0.borrow().usage.map(Answer::Usage).ok_or(Errno::NOSYS)
    }

    fn has_acl(&mut self, node: Node) -> Result<bool, Errno> {
        self.attributes(node).map(|_| false)
    }

    fn create_kept(&mut self, _: Node, _: &NewFile) -> Result<Node, Errno> {
        self.0.borrow_mut().last_node += 1;
        let node = Node(1 + self.0.borrow().last_node);
        self.change_state(|state| {
            state.files.insert(node, File::default());
            state.kept.insert(node);
            Ok(())
        })?;
        Ok(node)
    }

    fn change(&mut self, change: &Change) -> Result<(), Errno> {
        self.0.borrow_mut().last_node += 1;
        let new_node = Node(1 + self.0.borrow().last_node);
        self.change_state(|state| {
            match change {
                Change::Create { name, .. } => {
                    assert!(state.names.insert(name.clone(), new_node).is_none());
                    state.files.insert(new_node, File::default());
                }
                Change::Remove { name, .. } => _ = state.names.remove(name).ok_or(Errno::NOENT)?,
                Change::Rename { name, new_name, .. } => {
                    let node = state.names.remove(name).ok_or(Errno::NOENT)?;
                    state.names.insert(new_name.clone(), node);
                }
                Change::SetAttributes { node, new } => {
                    let file = state.files.get_mut(node).ok_or(Errno::STALE)?;
                    file.user = new.user.unwrap_or(file.user);
                    if let Some(size) = new.size_bytes {
                        [&mut file.data, &mut file.synced]
                            .into_iter()
                            .for_each(|data| Rc::make_mut(data).resize(size as usize, 0));
                    }
                }
                _ => return Err(Errno::NOSYS),
            }
            Ok(())
        })
    }

    fn write(&mut self, node: Node, offset: u64, data: &[u8]) -> Result<(), Errno> {
        // In two steps, so that a crash or a full disk can leave a part of it.
        let (first, second) = data.split_at(data.len() / 2);
        for (offset, part) in [(offset as usize, first), (offset as usize + first.len(), second)] {
            self.change_state(|state| {
                let content = Rc::make_mut(&mut state.files.get_mut(&node).ok_or(Errno::STALE)?.data);
                content.resize(content.len().max(offset + part.len()), 0);
                content[offset..offset + part.len()].copy_from_slice(part);
                Ok(())
            })?;
            if self.0.borrow().is_full {
                return Err(Errno::NOSPC);
            }
        }
        Ok(())
    }

    fn keep(&mut self, node: Node) -> Result<(), Errno> {
        self.change_state(|state| {
            state.kept.insert(node);
            Ok(())
        })
    }

    fn release(&mut self, node: Node) -> Result<(), Errno> {
        self.change_state(|state| state.kept.take(&node).map(drop).ok_or(Errno::NOENT))
    }

    fn kept(&mut self) -> Result<Vec<Node>, Errno> {
        Ok(self.0.borrow().state.kept.iter().copied().collect())
    }

    fn record(&mut self, index: usize) -> Result<Option<Vec<u8>>, Errno> {
        Ok(self.0.borrow().state.records.get(&index).map(|bytes| bytes.to_vec()))
    }

    fn write_record(&mut self, index: usize, bytes: &[u8]) -> Result<(), Errno> {
        self.change_state(|state| {
            Rc::make_mut(&mut state.records).insert(index, bytes.into());
            Ok(())
        })
    }

    fn prepare_commit(&mut self, record: Option<usize>, _: &dyn Fn(Node) -> bool) -> Result<ModelCommit, Errno> {
        Ok(ModelCommit { model: self.clone(), has_record: record.is_some() })
    }
}

impl Commit for ModelCommit {
    /// Of the writes, only a new size commits the journal.
    fn run(self) -> Result<(), Errno> {
        let disk = &mut *self.model.0.borrow_mut();
        disk.commits += 1;
        let dirty = disk.state.files.iter().filter(|(_, file)| file.data != file.synced);
        for (node, data) in dirty.map(|(node, file)| (*node, file.data.clone())).collect::<Vec<_>>() {
            disk.step()?;
            if disk.journal.iter().any(|state| state.files.get(&node).is_none_or(|file| file.data.len() != data.len()))
            {
                disk.journal = vec![disk.state.clone()];
            }
            for state in disk.journal.iter_mut().chain([&mut disk.state]) {
                state
                    .files
                    .insert(node, File { data: data.clone(), synced: data.clone(), user: state.files[&node].user });
            }
        }
        if self.has_record {
            disk.step()?;
            disk.journal = vec![disk.state.clone()];
        }
        Ok(())
    }
}
