//! [`ChunkDecoder`]: the data of a body in `aws-chunked`, in constant memory.
//!
//! ```text
//! SIZE[;chunk-signature=HEX] CRLF DATA CRLF ... 0[;chunk-signature=HEX] CRLF [NAME:VALUE CRLF ...] CRLF
//! ```
//!
//! Data is passed on before the signature of its chunk is verified. It counts only once [`ChunkDecoder::finish`] has succeeded.

use bytes::{Buf as _, Bytes};
use holdfast_s3_engine::{Code, Error, Result};
use sha2::{Digest as _, Sha256};

use crate::claim::Signer;

const LINE_BYTES_MAX: usize = 512;
const TRAILER_LINES_MAX: usize = 8;
const TRAILER_SIGNATURE: &str = "x-amz-trailer-signature";

/// The names, in lower case, with their values.
pub type Trailer = Vec<(String, String)>;

pub struct ChunkDecoder {
    /// With the hash and the signature of the present chunk.
    signing: Option<(Signer, Sha256, String)>,
    state: State,
    line: Vec<u8>,
    trailer: Trailer,
    trailer_lines: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Size,
    /// This many bytes remain.
    Data(u64),
    EndOfData,
    Trailer,
}

impl ChunkDecoder {
    /// Without a signer, the chunks have no signatures.
    pub fn new(signer: Option<Signer>) -> ChunkDecoder {
        let signing = signer.map(|signer| (signer, Sha256::new(), String::new()));
        ChunkDecoder { signing, state: State::Size, line: Vec::new(), trailer: Vec::new(), trailer_lines: 0 }
    }

    /// Takes from the input until it has some data. `None`: the input is used up.
    ///
    /// # Errors
    /// The framing or a signature is wrong.
    pub fn decode(&mut self, input: &mut Bytes) -> Result<Option<Bytes>> {
        while !input.is_empty() {
            if let State::Data(remaining) = self.state {
                let data = input.split_to(remaining.min(input.len() as u64) as usize);
                self.signing.iter_mut().for_each(|(_, hash, _)| hash.update(&data));
                self.state = if remaining == data.len() as u64 {
                    State::EndOfData
                } else {
                    State::Data(remaining - data.len() as u64)
                };
                return Ok(Some(data));
            }
            match input.get_u8() {
                b'\n' => self.end_line()?,
                byte if self.line.len() < LINE_BYTES_MAX => self.line.push(byte),
                _ => return Err(malformed()),
            }
        }
        Ok(None)
    }

    /// # Errors
    /// The body has ended before its last chunk, or its trailer is not signed as its chunks are.
    pub fn finish(mut self) -> Result<Trailer> {
        Code::IncompleteBody
            .unless(self.state == State::Trailer && self.line.is_empty(), "the body ends before its last chunk")?;
        let signature = self.trailer.pop_if(|(name, _)| name == TRAILER_SIGNATURE);
        if let Some((signer, ..)) = self.signing.as_mut().filter(|_| !self.trailer.is_empty()) {
            let lines: String = self.trailer.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
            signer.verify_trailer(&lines, &signature.unwrap_or_default().1)?;
        }
        Ok(self.trailer)
    }

    fn end_line(&mut self) -> Result<()> {
        let line = String::from_utf8(std::mem::take(&mut self.line)).map_err(|_| malformed())?;
        let line = line.trim_suffix('\r');
        match self.state {
            State::Size => {
                let (size, signature) = line.split_once(";chunk-signature=").unwrap_or((line, ""));
                let size = u64::from_str_radix(size, 16).map_err(|_| malformed())?;
                self.signing.iter_mut().for_each(|(_, _, expected)| signature.clone_into(expected));
                if size == 0 { self.end_chunk(State::Trailer)? } else { self.state = State::Data(size) }
            }
            State::EndOfData if line.is_empty() => self.end_chunk(State::Size)?,
            // Clients differ in their empty lines.
            State::Trailer if self.trailer_lines < TRAILER_LINES_MAX => {
                self.trailer_lines += 1;
                if !line.is_empty() {
                    let (name, value) = line.split_once(':').ok_or_else(malformed)?;
                    self.trailer.push((name.trim().to_ascii_lowercase(), value.trim().to_owned()));
                }
            }
            State::EndOfData | State::Trailer | State::Data(_) => return Err(malformed()),
        }
        Ok(())
    }

    fn end_chunk(&mut self, next: State) -> Result<()> {
        self.state = next;
        let Some((signer, hash, signature)) = &mut self.signing else { return Ok(()) };
        signer.verify_chunk(&hash.finalize_reset(), signature)
    }
}

fn malformed() -> Error {
    Code::IncompleteBody.with("the body is not in the encoding aws-chunked")
}
