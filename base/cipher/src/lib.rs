//! Encrypts the blocks of a volume, as `docs/internals/formats/encryption.md` describes, and seals keys and
//! backups with the keys that people keep.
//!
//! It performs no I/O, and takes only the random numbers of new keys and salts from the system. A process that
//! has a key writes no core file.
//!
//! Invariants of [`Cipher`]:
//! 1. Ciphertext has the length and the place of its plaintext, so storage nodes need not know about encryption.
//! 2. A logical block that is stored as zeroes reads as zeroes, so holes and discards stay what they are.
//! 3. No key encrypts more than 1 TiB of a volume.

#![forbid(unsafe_code)]

mod cipher;
mod core_files;
mod key;
pub mod seal;
mod user_key;
mod xts;

pub use cipher::Cipher;
pub use core_files::forbid_core_files;
pub use key::VolumeKey;
pub use user_key::{ParseKeyError, UserKey};
