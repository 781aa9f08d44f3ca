//! The channels between parts.
//!
//! A message is a row, written in the transaction that causes it, and sent once that is durable. The receiver applies messages
//! in their order, and stores the last number in the same transaction. After its receipt the sender deletes them.

use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::encoding::{Blob, decode, encode};
use crate::error::{Error, Refusal, Reply};
use crate::messages::{Envelope, Message};
use crate::part::{Part, Run};
use crate::rows::{CHANNELS, DATA, OUTBOX};
use crate::stored::Channel;
use crate::table::Target;

/// Within these, an outbox has an equal share of the quota. A part is sent at most about its quota after it has become full.
const OUTBOX_BYTES_MIN: u64 = 1 << 20;
const OUTBOX_BYTES_MAX: u64 = 8 << 20;
const UPKEEP_BYTES_MAX: u64 = 256 << 10;
const BATCH_BYTES: u64 = 1 << 20;
/// What a short message counts in a batch.
const MESSAGE_BYTES_MIN: u64 = BATCH_BYTES / 1000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Batch {
    store_id: Option<u64>,
    sender: u8,
    /// That of the sender.
    pub channel: Channel,
    /// The first ones that are not acknowledged.
    envelopes: Vec<Blob>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Receipt {
    pub applied: u64,
    pub is_full: bool,
}

impl Part<'_> {
    pub(crate) fn channel(&self, other_part: u8) -> Reply<Channel> {
        Ok(self.get(CHANNELS, &other_part)?.unwrap_or_default())
    }

    pub(crate) fn outbox_bytes_max(&self) -> u64 {
        let share_bytes = self.context.room.quota_bytes / u64::from(self.state.catalogue.parts.max(1));
        share_bytes.clamp(OUTBOX_BYTES_MIN, OUTBOX_BYTES_MAX)
    }

    /// For moves, expiry and the filling of indexes. The messages of transactions would wait behind theirs.
    pub(crate) fn check_outbox_for_upkeep(&self, receiver: u8, receiver_grows: bool) -> Reply<()> {
        if self.channel(receiver)?.outbox_bytes >= UPKEEP_BYTES_MAX {
            return Err(Refusal::AwaitsPart(receiver));
        }
        self.check_outbox(receiver, receiver_grows)
    }

    /// A message is never refused, so the request that would cause it is.
    pub(crate) fn check_outbox(&self, receiver: u8, receiver_grows: bool) -> Reply<()> {
        let channel = self.channel(receiver)?;
        let is_receiver_full = if self.is_own(receiver) { self.is_full() } else { channel.is_receiver_full };
        if receiver_grows && is_receiver_full {
            let message = format!(
                "part {receiver} of the table store is full, or its disks are: delete items, indexes or tables, or follow \
                 the advice of `holdfast explain tables NAME`"
            );
            return Err(Error::Full(message).into());
        }
        if channel.outbox_bytes >= self.outbox_bytes_max() {
            return Err(Refusal::AwaitsPart(receiver));
        }
        Ok(())
    }

    pub(crate) fn send(&mut self, receiver: u8, message: Message) -> Reply<()> {
        if self.is_own(receiver) {
            self.own_messages.push_back(message);
            return Ok(());
        }
        self.put_into_outbox(receiver, message)
    }

    /// What exceeds the budget of the call goes through the outbox, like a message for another part.
    pub(crate) fn apply_own_messages(&mut self) -> Reply<()> {
        let own_part = self.context.part;
        while let Some(message) = self.own_messages.pop_front() {
            let channel = self.channel(own_part)?;
            if self.has_budget() && channel.applied == channel.written {
                self.on_message(own_part, message)?;
            } else {
                self.put_into_outbox(own_part, message)?;
            }
        }
        Ok(())
    }

    fn put_into_outbox(&mut self, receiver: u8, message: Message) -> Reply<()> {
        let envelope = encode(&Envelope { catalogue_version: self.state.catalogue.version, message });
        let mut channel = self.channel(receiver)?;
        channel.written += 1;
        channel.outbox_bytes += envelope.len() as u64;
        self.receivers.insert(receiver);
        self.put(OUTBOX, &(receiver, channel.written), &Blob(envelope))?;
        self.put(CHANNELS, &receiver, &channel)
    }

    fn on_message(&mut self, sender: u8, message: Message) -> Reply<()> {
        match message {
            Message::Catalogue { version, entry } => self.on_entry(version, entry),
            Message::Shipment(shipment) => self.on_shipment(shipment),
            Message::IndexUpdate(update) => self.on_index_update(update),
            Message::Prepare { transaction, actions } => self.on_prepare(sender, transaction, &actions),
            Message::Votes { transaction, votes } => self.on_votes(sender, transaction, votes),
            Message::End(end) => self.on_end(end),
        }
    }

    fn on_receipt(&mut self, receiver: u8, receipt: Receipt) -> Reply<()> {
        let former = self.channel(receiver)?;
        let mut channel = Channel { is_receiver_full: receipt.is_full, ..former };
        while channel.acknowledged < receipt.applied {
            channel.acknowledged += 1;
            let key = (receiver, channel.acknowledged);
            let Blob(envelope) = self.get(OUTBOX, &key)?.ok_or_else(|| Refusal::damaged("an outbox"))?;
            channel.outbox_bytes -= envelope.len() as u64;
            self.delete(OUTBOX, &key)?;
        }
        if channel == former { Ok(()) } else { self.put(CHANNELS, &receiver, &channel) }
    }
}

/// Deletes the messages that the receipt covers, and returns the next ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadOutbox {
    pub receiver: u8,
    pub receipt: Option<Receipt>,
}

impl Run for ReadOutbox {
    type Answer = Batch;

    fn run(&self, part: &mut Part<'_>) -> Reply<Batch> {
        if let Some(receipt) = self.receipt {
            part.on_receipt(self.receiver, receipt)?;
        }
        let channel = part.channel(self.receiver)?;
        let mut envelopes = Vec::new();
        let mut batch_bytes = 0;
        // By their numbers, since a scan would read every level of the tree.
        for number in channel.acknowledged + 1..=channel.written {
            let envelope = part.get(OUTBOX, &(self.receiver, number))?.ok_or_else(|| Refusal::damaged("an outbox"))?;
            batch_bytes += MESSAGE_BYTES_MIN.max(envelope.0.len() as u64);
            envelopes.push(envelope);
            if batch_bytes >= BATCH_BYTES {
                break;
            }
        }
        Ok(Batch { store_id: part.state.store_id, sender: part.context.part, channel, envelopes })
    }
}

/// Applies some or all messages of a batch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Deliver {
    /// That of the receiver, which the sender has learnt before it read the batch. So the sender has held its volume during
    /// this opening, and the batch is not from before a mirror has set the volumes back.
    pub opening: u64,
    pub batch: Batch,
}

impl Run for Deliver {
    type Answer = Receipt;

    fn run(&self, part: &mut Part<'_>) -> Reply<Receipt> {
        let Batch { store_id, sender, channel, ref envelopes } = self.batch;
        if self.opening != part.context.opening && !bugs::TABLES_OPENING_UNCHECKED.is_planted() {
            return Err(Refusal::Again);
        }
        let applied_before = part.channel(sender)?.applied;
        if store_id != part.state.store_id || !(channel.acknowledged..=channel.written).contains(&applied_before) {
            return Err(Error::Unavailable(crate::admission::mismatch(sender, part.context.part)).into());
        }
        let mut applied =
            if bugs::TABLES_MESSAGE_REPEATED.is_planted() { channel.acknowledged } else { applied_before };
        let new_envelopes = envelopes.iter().skip((applied - channel.acknowledged) as usize);
        let envelopes: Option<Vec<Envelope>> = new_envelopes.map(|envelope| decode(&envelope.0)).collect();
        let envelopes = envelopes.ok_or_else(|| Refusal::damaged("a message"))?;
        part.prefetch(&envelopes.iter().flat_map(|envelope| rows_read_by(&envelope.message)).collect::<Vec<_>>())?;
        for Envelope { catalogue_version, message } in envelopes {
            // The catalogue itself comes from part 0.
            if !part.has_budget() || sender != 0 && catalogue_version > part.state.catalogue.version {
                break;
            }
            part.on_message(sender, message)?;
            part.apply_own_messages()?;
            applied += 1;
        }
        if applied > applied_before {
            part.put(CHANNELS, &sender, &Channel { applied, ..part.channel(sender)? })?;
        }
        Ok(Receipt { applied, is_full: part.is_full() })
    }
}

fn rows_read_by(message: &Message) -> Vec<Vec<u8>> {
    let row_key = |target: Target, position: &Vec<u8>| DATA.row_key(&(target.space.id, position.clone()));
    match message {
        Message::IndexUpdate(update) => vec![row_key(update.target, &update.position)],
        Message::Prepare { actions, .. } => {
            actions.iter().map(|action| row_key(action.target, &action.position)).collect()
        }
        _ => Vec::new(),
    }
}
