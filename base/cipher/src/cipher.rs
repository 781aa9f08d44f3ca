//! [`Cipher`]: encrypts and decrypts ranges of one volume.

use std::sync::OnceLock;

use holdfast_types::block::VOLUME_BYTES_MAX;
use ring::hkdf::{HKDF_SHA512, Salt};

use crate::VolumeKey;
use crate::xts::Xts;

/// Each part of this size has its own key: XTS gets weaker with the number of blocks under one key.
const PART_BYTES: u64 = 1 << 40;
const PARTS: usize = (VOLUME_BYTES_MAX / PART_BYTES) as usize;
const PURPOSE: &[u8] = b"holdfast xts 1";

pub struct Cipher {
    key: VolumeKey,
    block_bytes: usize,
    /// Derived when a part is first used.
    parts: [OnceLock<Box<Xts>>; PARTS],
}

impl Cipher {
    /// `logical_block_bytes`: 512 or 4096.
    pub fn new(key: VolumeKey, logical_block_bytes: u32) -> Cipher {
        Cipher { key, block_bytes: logical_block_bytes as usize, parts: [const { OnceLock::new() }; PARTS] }
    }

    /// # Panics
    /// Unless the range consists of whole logical blocks within the largest volume.
    pub fn encrypt(&self, offset: u64, data: &mut [u8]) {
        self.each_part(offset, data, |xts, first, data| xts.encrypt(first, self.block_bytes, data));
    }

    /// # Panics
    /// As [`Cipher::encrypt`].
    pub fn decrypt(&self, offset: u64, data: &mut [u8]) {
        let is_zero = |block: &[u8]| block.as_chunks::<64>().0.iter().all(|part| *part == [0; 64]);
        self.each_part(offset, data, |xts, mut first, mut data| {
            while !data.is_empty() {
                let zeroes = is_zero(&data[..self.block_bytes]);
                let count = data.chunks(self.block_bytes).take_while(|block| is_zero(block) == zeroes).count();
                let run = data.split_off_mut(..count * self.block_bytes).expect("the blocks were counted");
                if !zeroes {
                    xts.decrypt(first, self.block_bytes, run);
                }
                first += count as u64;
            }
        });
    }

    /// Calls `apply` with the key, the number of the first block and the data of each part that the range touches.
    fn each_part(&self, mut offset: u64, mut data: &mut [u8], apply: impl Fn(&Xts, u64, &mut [u8])) {
        let block = self.block_bytes as u64;
        assert!(offset.is_multiple_of(block) && data.len().is_multiple_of(self.block_bytes), "whole logical blocks");
        while !data.is_empty() {
            let length = (data.len() as u64).min(PART_BYTES - offset % PART_BYTES);
            let part = data.split_off_mut(..length as usize).expect("it is not longer than the data");
            apply(self.xts((offset / PART_BYTES) as usize), offset / block, part);
            offset += length;
        }
    }

    fn xts(&self, part: usize) -> &Xts {
        self.parts[part].get_or_init(|| {
            let (mut key, info) = ([0; 64], [PURPOSE, &(part as u32).to_le_bytes()]);
            let extracted = Salt::new(HKDF_SHA512, &[]).extract(self.key.reveal());
            let derived = extracted.expand(&info, HKDF_SHA512).and_then(|derived| derived.fill(&mut key));
            derived.expect("the length is that of the hash");
            Box::new(Xts::new(&key))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cipher(block: u32) -> Cipher {
        Cipher::new(VolumeKey::from_bytes(&[7; 32]).unwrap(), block)
    }

    /// The digests were computed with OpenSSL from the description of the format. They must never change.
    #[test]
    fn a_range_across_two_keys_is_encrypted_as_documented() {
        for (block, expected) in [(512, "7e9362b252f7997176f93a595359fcfe"), (4096, "2c3cf66186ce70e6b2f3e44e99852539")]
        {
            let mut data = vec![1; 16 << 10];
            cipher(block).encrypt(PART_BYTES - 8192, &mut data);
            let digest = ring::digest::digest(&ring::digest::SHA256, &data);
            assert_eq!(hex::encode(&digest.as_ref()[..16]), expected);
            cipher(block).decrypt(PART_BYTES - 8192, &mut data);
            assert!(data == [1; 16 << 10]);
        }
    }

    #[test]
    fn stored_zeroes_read_as_zeroes_and_written_ones_are_hidden() {
        let (cipher, offset) = (cipher(512), VOLUME_BYTES_MAX - 2048);
        let mut expected = [[0; 512], [2; 512], [3; 512], [4; 512]];
        let mut stored = expected;
        cipher.encrypt(offset, stored.as_flattened_mut());
        assert_ne!(stored[0], [0; 512]);
        (stored[2], expected[2]) = ([0; 512], [0; 512]);
        cipher.decrypt(offset, stored.as_flattened_mut());
        assert_eq!(stored, expected);
    }
}
