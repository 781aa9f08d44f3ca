//! [`Multipart`]: splits a body in `multipart/form-data` (RFC 7578) into its fields, in constant memory.

use bytes::{Buf as _, Bytes, BytesMut};
use holdfast_s3_engine::{Code, Error, Result};
use memchr::memmem::{self, Finder};

const HEAD_BYTES_MAX: usize = 8 << 10;
/// RFC 2046 allows 70.
const BOUNDARY_BYTES_MAX: usize = 200;
const LINE_END: &[u8] = b"\r\n";
const HEAD_END: &[u8] = b"\r\n\r\n";

pub struct Multipart {
    delimiter: Finder<'static>,
    /// What no event has taken yet.
    input: BytesMut,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// A field begins. Its name is in lower case.
    Field {
        name: String,
        file_name: String,
    },
    /// Of the last field, or before the first one.
    Data(Bytes),
    End,
}

impl Multipart {
    pub fn new(content_type: &str) -> Result<Multipart> {
        let is_form = content_type.trim_start().to_ascii_lowercase().starts_with("multipart/form-data");
        let boundary = parameter(content_type, "boundary")
            .filter(|text| is_form && (1..=BOUNDARY_BYTES_MAX).contains(&text.len()));
        let boundary =
            boundary.ok_or_else(|| malformed("its Content-Type must be multipart/form-data with a boundary"))?;
        // The first delimiter need not follow a line.
        Ok(Multipart { delimiter: Finder::new(&format!("\r\n--{boundary}")).into_owned(), input: LINE_END.into() })
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// What it has beyond [`Event::End`].
    pub fn take_epilogue(&mut self) -> Bytes {
        self.input.split_off(self.delimiter.needle().len() + "--".len()).freeze()
    }

    /// `None`: it needs more input.
    pub fn next_event(&mut self) -> Result<Option<Event>> {
        let delimiter_bytes = self.delimiter.needle().len();
        let position = self.delimiter.find(&self.input);
        if position != Some(0) {
            // The last bytes may be the beginning of a delimiter.
            let length = position.unwrap_or(self.input.len().saturating_sub(delimiter_bytes));
            return Ok((length > 0).then(|| Event::Data(self.input.split_to(length).freeze())));
        }
        let rest = &self.input[delimiter_bytes..];
        if rest.starts_with(b"--") {
            return Ok(Some(Event::End));
        }
        let Some(head_bytes) = memmem::find(&rest[..rest.len().min(HEAD_BYTES_MAX)], HEAD_END) else {
            return if rest.len() < HEAD_BYTES_MAX {
                Ok(None)
            } else {
                Err(malformed("the head of a field must not exceed 8 KiB"))
            };
        };
        let field = parse_head(&rest[..head_bytes])
            .ok_or_else(|| malformed("each field must have a name, and a head in UTF-8"))?;
        self.input.advance(delimiter_bytes + head_bytes + HEAD_END.len());
        Ok(Some(field))
    }
}

pub fn malformed(cause: &str) -> Error {
    Code::MalformedPOSTRequest.with(format!("the form is not valid: {cause}"))
}

fn parse_head(head: &[u8]) -> Option<Event> {
    let lines = str::from_utf8(head).ok()?.trim_start_matches([' ', '\t']).strip_prefix("\r\n")?.lines();
    let mut headers = lines.filter_map(|line| line.split_once(':'));
    let (_, disposition) = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-disposition"))?;
    let name = parameter(disposition, "name")?.to_ascii_lowercase();
    Some(Event::Field { name, file_name: parameter(disposition, "filename").unwrap_or_default() })
}

/// Of a header such as `form-data; name="a"`. Browsers do not escape a backslash, so it escapes only a quote.
fn parameter(header: &str, requested: &str) -> Option<String> {
    let mut rest = header;
    loop {
        let (name, value) = rest.split_once(';')?.1.split_once('=')?;
        let value = match value.trim_start().strip_prefix('"') {
            Some(quoted) => {
                let (end, _) = quoted.match_indices('"').find(|(end, _)| !quoted[..*end].ends_with('\\'))?;
                rest = &quoted[end..];
                quoted[..end].replace("\\\"", "\"")
            }
            None => {
                rest = value;
                value.split(';').next()?.trim().to_owned()
            }
        };
        if name.trim().eq_ignore_ascii_case(requested) {
            return Some(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The name of its file, and its data.
    type Field = (String, Vec<u8>);

    /// `None`: the form has no end.
    fn parse(body: &[u8], frame_bytes: usize) -> Result<Option<Vec<Field>>> {
        let mut parser = Multipart::new("Multipart/Form-Data; charset=utf-8; boundary=\"ab\"")?;
        let mut fields = Vec::<Field>::new();
        for frame in body.chunks(frame_bytes) {
            parser.push(frame);
            while let Some(event) = parser.next_event()? {
                match event {
                    Event::Field { file_name, .. } => fields.push((file_name, Vec::new())),
                    Event::Data(data) => {
                        fields.last_mut().into_iter().for_each(|(_, all)| all.extend_from_slice(&data))
                    }
                    Event::End => return Ok(Some(fields)),
                }
            }
        }
        Ok(None)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]
        #[test]
        fn fields_come_back_whole_however_they_arrive_and_never_from_a_cut_form(
            fields in prop::collection::vec(("[é;= \"]{0,5}", "(\r\n--a|\r|\n|-|x--ab){0,6}"), 1..4),
            frame_bytes in 1..200_usize,
            cut in any::<prop::sample::Index>(),
        ) {
            let mut body = String::new();
            for (file_name, data) in &fields {
                let file_name = file_name.replace('"', "\\\"");
                body += &format!("--ab\r\nContent-Disposition: form-data; filename=\"{file_name}\"; name=a\r\n\r\n{data}\r\n");
            }
            body += "--ab--";
            let expected = fields.into_iter().map(|(file_name, data)| (file_name, data.into_bytes())).collect();
            prop_assert_eq!(parse(body.as_bytes(), frame_bytes)?, Some(expected));
            prop_assert_eq!(parse(&body.as_bytes()[..cut.index(body.len())], frame_bytes)?, None);
        }

        #[test]
        fn any_body_has_one_meaning(body in "(--ab|\r\n|--ab\r\ncontent-disposition:|;name=|--|\"|\\\\|;|é|\r\n\r\n){0,16}") {
            prop_assert_eq!(parse(body.as_bytes(), 1), parse(body.as_bytes(), usize::MAX));
        }
    }

    #[test]
    fn a_head_without_an_end_is_refused() {
        assert!(parse(format!("--ab\r\n{}", "a".repeat(9000)).as_bytes(), 100).is_err());
    }
}
