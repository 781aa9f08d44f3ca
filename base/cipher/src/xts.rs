//! XTS-AES-256 of IEEE 1619-2018, for data units of 512 and 4096 bytes. They need no ciphertext stealing.
//!
//! The mode is written here because the libraries that have it give AES one block at a time, which leaves the vector
//! units of the processor idle. No branch and no address depends on a key or a tweak.

use aes::cipher::consts::U16;
use aes::cipher::{
    BlockCipherDecBackend, BlockCipherDecClosure, BlockCipherDecrypt as _, BlockCipherEncBackend,
    BlockCipherEncClosure, BlockCipherEncrypt as _, BlockSizeUser, InOut, InOutBuf, KeyInit as _,
};
use aes::{Aes256, Aes256Enc, Block};

/// Bytes that pass each step together. They stay in the first cache of the processor.
const BATCH_BYTES: usize = 4096;
/// Data units whose first tweaks are encrypted with one call. Each call of the cipher prepares its round keys anew.
const UNITS_MAX: usize = 64;
/// Blocks of AES in the smallest data unit. A tweak is computed from the one this far before it.
const STRIDE: usize = 32;

/// An element of GF(2^128): its low and its high half.
type Tweak = [u64; 2];

pub(crate) struct Xts {
    data: Aes256,
    tweak: Aes256Enc,
}

/// Whole data units, in place. The cipher calls it from code that is compiled for the best instructions of this
/// processor, so everything that it calls is inlined.
struct Units<'a> {
    tweak: &'a Aes256Enc,
    first: u64,
    unit_bytes: usize,
    data: &'a mut [u8],
}

impl Xts {
    /// `key`: Key1, then Key2.
    pub(crate) fn new(key: &[u8; 64]) -> Xts {
        let (data, tweak) = (Aes256::new_from_slice(&key[..32]), Aes256Enc::new_from_slice(&key[32..]));
        Xts { data: data.expect("the key has 256 bits"), tweak: tweak.expect("the key has 256 bits") }
    }

    /// `first`: the sequence number of the first data unit.
    pub(crate) fn encrypt(&self, first: u64, unit_bytes: usize, data: &mut [u8]) {
        self.data.encrypt_with_backend(Units { tweak: &self.tweak, first, unit_bytes, data });
    }

    pub(crate) fn decrypt(&self, first: u64, unit_bytes: usize, data: &mut [u8]) {
        self.data.decrypt_with_backend(Units { tweak: &self.tweak, first, unit_bytes, data });
    }
}

impl Units<'_> {
    #[inline(always)]
    fn run(self, cipher: impl Fn(InOutBuf<'_, '_, Block>)) {
        let Units { tweak, first, unit_bytes, data } = self;
        assert!(matches!(unit_bytes, 512 | 4096) && data.len().is_multiple_of(unit_bytes), "whole data units");
        let (mut starts, mut tweaks) = ([Block::default(); UNITS_MAX], [[0; 2]; BATCH_BYTES / 16]);
        for (units, first) in data.chunks_mut(UNITS_MAX * unit_bytes).zip((first..).step_by(UNITS_MAX)) {
            let starts = &mut starts[..units.len() / unit_bytes];
            starts.iter_mut().zip(first..).for_each(|(start, number)| *start = u128::from(number).to_le_bytes().into());
            tweak.encrypt_blocks(starts);
            for (batch, starts) in units.chunks_mut(BATCH_BYTES).zip(starts.chunks(BATCH_BYTES / unit_bytes)) {
                let tweaks = &mut tweaks[..batch.len() / 16];
                for (of_unit, start) in tweaks.chunks_exact_mut(unit_bytes / 16).zip(starts) {
                    let start = u128::from_le_bytes((*start).into());
                    fill(of_unit, [start as u64, (start >> 64) as u64]);
                }
                xor(batch, tweaks);
                cipher(Block::slice_as_chunks_mut(batch).0.into());
                xor(batch, tweaks);
            }
        }
    }
}

impl BlockSizeUser for Units<'_> {
    type BlockSize = U16;
}

impl BlockCipherEncClosure for Units<'_> {
    #[inline(always)]
    fn call<B: BlockCipherEncBackend<BlockSize = U16>>(self, backend: &B) {
        self.run(
            #[inline(always)]
            |blocks| {
                let (wide, rest) = blocks.into_chunks();
                for blocks in wide {
                    backend.encrypt_par_blocks(blocks);
                }
                rest.into_iter().for_each(|block: InOut<'_, '_, Block>| backend.encrypt_block(block));
            },
        );
    }
}

impl BlockCipherDecClosure for Units<'_> {
    #[inline(always)]
    fn call<B: BlockCipherDecBackend<BlockSize = U16>>(self, backend: &B) {
        self.run(
            #[inline(always)]
            |blocks| {
                let (wide, rest) = blocks.into_chunks();
                for blocks in wide {
                    backend.decrypt_par_blocks(blocks);
                }
                rest.into_iter().for_each(|block: InOut<'_, '_, Block>| backend.decrypt_block(block));
            },
        );
    }
}

/// Sets each tweak to `start` times x to the power of its position.
#[inline(always)]
fn fill(tweaks: &mut [Tweak], start: Tweak) {
    for (tweak, power) in tweaks[..STRIDE].iter_mut().zip(0..) {
        *tweak = times(start, power);
    }
    for i in STRIDE..tweaks.len() {
        tweaks[i] = times(tweaks[i - STRIDE], STRIDE as u32);
    }
}

/// Multiplies by x to the `power`, which is at most 56, modulo x^128 + x^7 + x^2 + x + 1.
#[inline(always)]
fn times([low, high]: Tweak, power: u32) -> Tweak {
    let top = |half: u64| half >> 1 >> (63 - power);
    let carry = top(high);
    [low << power ^ carry ^ carry << 1 ^ carry << 2 ^ carry << 7, high << power | top(low)]
}

#[inline(always)]
fn xor(data: &mut [u8], tweaks: &[Tweak]) {
    for (word, tweak) in data.as_chunks_mut::<8>().0.iter_mut().zip(tweaks.as_flattened()) {
        *word = (u64::from_le_bytes(*word) ^ tweak).to_le_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Vectors 10 to 14 of IEEE 1619, annex B, are all that have keys of 256 bits. Their plaintext is 0 to 255, twice.
    #[test]
    fn the_vectors_of_ieee_1619_are_reproduced() {
        let mut lines = include_str!("../testdata/ieee-1619.txt").lines().filter(|line| !line.starts_with('#'));
        let xts = Xts::new(&hex::decode(lines.next().unwrap()).unwrap().try_into().unwrap());
        let plaintext: Vec<u8> = (0..512).map(|at| at as u8).collect();
        let vectors: Vec<(&str, &str)> = lines.map(|line| line.split_once(' ').unwrap()).collect();
        assert_eq!(vectors.len(), 5);
        for (number, ciphertext) in vectors {
            let (number, mut data) = (u64::from_str_radix(number, 16).unwrap(), plaintext.clone());
            xts.encrypt(number, 512, &mut data);
            assert_eq!(data, hex::decode(ciphertext).unwrap(), "{number:x}");
            xts.decrypt(number, 512, &mut data);
            assert_eq!(data, plaintext);
        }
    }

    /// Section 5.3 of the standard, block by block.
    fn naive(key: &[u8; 64], number: u64, unit: &mut [u8]) {
        let encrypt = |key: &[u8], value: u128| {
            let mut block = Block::from(value.to_le_bytes());
            Aes256::new_from_slice(key).unwrap().encrypt_block(&mut block);
            u128::from_le_bytes(block.into())
        };
        let mut tweak = encrypt(&key[32..], number.into());
        for block in unit.as_chunks_mut::<16>().0 {
            *block = (encrypt(&key[..32], u128::from_le_bytes(*block) ^ tweak) ^ tweak).to_le_bytes();
            tweak = tweak << 1 ^ if tweak >> 127 == 1 { 0x87 } else { 0 };
        }
    }

    #[test]
    fn batches_of_any_length_equal_single_blocks() {
        let key = std::array::from_fn(|at| (at * 7) as u8);
        for (unit_bytes, count) in
            [512, 4096].into_iter().flat_map(|unit| (1..20).chain([64, 65, 137]).map(move |count| (unit, count)))
        {
            let plaintext: Vec<u8> = (0..unit_bytes * count).map(|at| (at % 251) as u8).collect();
            let (mut data, mut expected, first) = (plaintext.clone(), plaintext.clone(), (1 << 32) - 9);
            Xts::new(&key).encrypt(first, unit_bytes, &mut data);
            expected.chunks_mut(unit_bytes).zip(first..).for_each(|(unit, number)| naive(&key, number, unit));
            assert!(data == expected, "{count} units of {unit_bytes} bytes");
            Xts::new(&key).decrypt(first, unit_bytes, &mut data);
            assert!(data == plaintext);
        }
    }
}
