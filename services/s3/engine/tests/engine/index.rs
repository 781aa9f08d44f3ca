//! [`Index`]: a store with one gateway, one access key, and that key's bucket.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_s3_engine::access::{Access, Caller, KeyDescription, PutKey};
use holdfast_s3_engine::bodies::{NewBody, PIECE_BYTES_MAX, Piece, SLICE_BYTES, Slices, UNSLICED_BYTES_MAX};
use holdfast_s3_engine::buckets::{CreateBucket, SetVersioning};
use holdfast_s3_engine::checksum::{Algorithm, Hasher};
use holdfast_s3_engine::deletions::{DeleteObjects, Deleted, Deletion};
use holdfast_s3_engine::lifecycle::ApplyLifecycle;
use holdfast_s3_engine::objects::{Found, GetObject, Name, PutObject, Written};
use holdfast_s3_engine::origin::{Circumstances, hash_of_secret};
use holdfast_s3_engine::segments::{FreeSegments, Grant, ListDead, SetDataVolume};
use holdfast_s3_engine::sessions::{OpenSession, RenewSession, Turn};
use holdfast_s3_engine::state::{Configure, DAY, UpgradeFormat};
use holdfast_s3_engine::trash::EmptyTrash;
use holdfast_s3_engine::versions::{Attributes, VersionId};
use holdfast_s3_engine::{AnyCall, Call, Code, Context, Report, Request, Result, check, decode, execute};
use holdfast_service_names::s3::SEGMENT_BYTES;

pub const BUCKET: &str = "data";
pub const SECRET: &str = "password";

pub struct Index {
    pub rows: BTreeMap<Bytes, Bytes>,
    pub context: Context,
    pub caller: Caller,
    pub circumstances: Option<Circumstances>,
    pub turn: Turn,
    /// The last one is being filled, up to `filled`.
    granted: Vec<Grant>,
    filled: u32,
}

impl Index {
    pub fn new() -> Index {
        let context =
            Context { now: 1000 * DAY + 1, date: 1000 * DAY + 1, index_quota_bytes: 1 << 20, ..Context::default() };
        let turn = Turn { session: 0, slot: 0, number: 0 };
        let circumstances = Some(Circumstances { secret_hash: hash_of_secret(SECRET), facts: Vec::new() });
        let mut index = Index {
            rows: BTreeMap::new(),
            context,
            circumstances,
            caller: Caller::Server,
            turn,
            granted: Vec::new(),
            filled: 0,
        };
        index.serve(UpgradeFormat).unwrap();
        index.serve(Configure { store_id: 1, settings: Vec::new(), day: 0 }).unwrap();
        index.serve(SetDataVolume { part: 1, segments: 64 }).unwrap();
        index.turn.session = index.serve(OpenSession).unwrap().0;
        index.caller = index.add_key("owner", None);
        index.call(CreateBucket { name: BUCKET.into(), ..CreateBucket::default() }).unwrap();
        index
    }

    pub fn versioned() -> Index {
        let mut index = Index::new();
        index.call(SetVersioning { bucket: BUCKET.into(), is_enabled: true }).unwrap();
        index
    }

    pub fn add_key(&mut self, name: &str, access: Option<Access>) -> Caller {
        let buckets = access.map(|access| (BUCKET.into(), access)).into_iter().collect();
        let key = KeyDescription {
            name: name.into(),
            id: name.into(),
            secret: SECRET.into(),
            may_create_buckets: true,
            buckets,
            ..KeyDescription::default()
        };
        self.serve(PutKey { key, is_imported: false }).unwrap();
        Caller::Key(name.into())
    }

    pub fn request<C: Call>(&mut self, caller: Caller, turn: Option<Turn>, call: C) -> Result<C::Answer> {
        let call: AnyCall = call.into();
        let (is_change, turn) = (call.is_change(), turn.filter(|_| call.is_change()));
        self.context.random += 1;
        let (answer, changes) = execute(
            &self.rows,
            self.context,
            &Request { caller, turn, call, circumstances: self.circumstances.clone() },
        )
        .unwrap();
        assert!(is_change || changes.is_empty(), "a read has changed rows");
        changes.apply_to(&mut self.rows);
        if is_change {
            assert_eq!(self.report().problems, [""; 0]);
        }
        decode(&answer).unwrap()
    }

    pub fn serve<C: Call>(&mut self, call: C) -> Result<C::Answer> {
        self.request(Caller::Server, None, call)
    }

    pub fn call<C: Call>(&mut self, call: C) -> Result<C::Answer> {
        self.turn.number += 1;
        self.request(self.caller.clone(), Some(self.turn), call)
    }

    pub fn report(&self) -> Report {
        check(&self.rows).unwrap()
    }

    /// Its MD5 is its size.
    pub fn body(&mut self, size: u64) -> NewBody {
        let mut pieces = Vec::new();
        for start in (0..size).step_by(PIECE_BYTES_MAX) {
            let length = (size - start).min(PIECE_BYTES_MAX as u64) as u32;
            if self.granted.is_empty() || u64::from(self.filled + length) > SEGMENT_BYTES {
                let grants = self.renew(RenewSession { needed: 1, ..RenewSession::default() });
                self.granted.extend(grants);
                self.filled = 0;
            }
            pieces.push(Piece { grant: *self.granted.last().unwrap(), offset: self.filled, length, hash: [0; 8] });
            self.filled += length;
        }
        NewBody { pieces, md5: u128::from(size).to_be_bytes(), checksum: Hasher::new(Algorithm::Crc32).finish() }
    }

    pub fn put(&mut self, key: &str, size: u64) -> Result<Written> {
        self.put_with(key, size, Attributes::default())
    }

    pub fn put_with(&mut self, key: &str, size: u64, attributes: Attributes) -> Result<Written> {
        let body = self.body(size);
        let slices = |piece: &Piece| Slices {
            hashes: vec![[0; 4]; (piece.length as usize).div_ceil(SLICE_BYTES)],
            encryption: None,
        };
        let long_pieces = (0..).zip(&body.pieces).filter(|(_, piece)| piece.length as usize > UNSLICED_BYTES_MAX);
        let slices = long_pieces.map(|(position, piece)| (position, slices(piece))).collect();
        self.call(PutObject { name: name(key), body, attributes, conditions: Default::default(), slices })
    }

    pub fn get(&mut self, key: &str) -> Result<Found> {
        self.call(GetObject { name: name(key), reads_data: true, is_for_public: true, ..GetObject::default() })
    }

    /// What its pieces add up to. `None`: the key has no object.
    pub fn size(&mut self, key: &str) -> Option<u64> {
        let found = self.get(key).ok().filter(|found| found.version.object.is_some())?;
        Some(found.locations.pieces.iter().map(|(_, piece)| u64::from(piece.length)).sum())
    }

    pub fn delete(&mut self, key: &str, version: Option<VersionId>, bypasses_governance: bool) -> Result<Deleted> {
        let deletions = vec![Deletion { key: key.into(), version, ..Deletion::default() }];
        self.call(DeleteObjects { bucket: BUCKET.into(), deletions, bypasses_governance })?.remove(0)
    }

    pub fn release_segments(&mut self) {
        let released = std::mem::take(&mut self.granted);
        self.renew(RenewSession { released, ..RenewSession::default() });
    }

    /// Lets the days pass, and does what the holder would do in each.
    pub fn pass_days(&mut self, days: u64) {
        self.release_segments();
        for _ in 0..days {
            (self.context.now, self.context.date) = (self.context.now + DAY, self.context.date + DAY);
            while self.serve(ApplyLifecycle).unwrap() {}
            while self.serve(EmptyTrash).unwrap() {}
            let dead = self.serve(ListDead { limit_of_each: usize::MAX }).unwrap();
            self.serve(FreeSegments(dead)).unwrap();
        }
    }

    pub fn renew(&mut self, renewal: RenewSession) -> Vec<Grant> {
        self.turn.number += 1;
        self.request(Caller::Server, Some(self.turn), renewal).unwrap().grants
    }
}

pub fn name(key: &str) -> Name {
    Name { bucket: BUCKET.into(), key: key.into() }
}

pub fn code<T>(result: Result<T>) -> Option<Code> {
    result.err().map(|error| error.code)
}
