//! Encrypts the blocks of a volume, as `docs/internals/formats/encryption.md` describes.
//!
//! It performs no I/O, and takes only the random numbers of new keys from the system.
//!
//! Invariants:
//! 1. Ciphertext has the length and the place of its plaintext, so storage nodes need not know about encryption.
//! 2. A logical block that is stored as zeroes reads as zeroes, so holes and discards stay what they are.
//! 3. No key encrypts more than 1 TiB of a volume.

#![forbid(unsafe_code)]

mod cipher;
mod key;
mod xts;

pub use cipher::Cipher;
pub use key::VolumeKey;
