//! What the conditions of a policy can ask about a request. An operation adds only what it carries out, so a header that is
//! ignored meets no condition.

use holdfast_s3_engine::origin::Fact;
use holdfast_s3_engine::settings::Tags;

use crate::request::Request;

impl Request<'_> {
    /// Those that every request has.
    pub fn note_facts(&mut self) {
        self.note_fact(Fact::SourceIp, Some(self.peer.address.to_canonical()));
        self.note_fact(Fact::TlsVersion, self.peer.tls_version);
        self.note_header(Fact::Referer, "referer");
        self.note_header(Fact::UserAgent, "user-agent");
    }

    pub fn note_fact(&mut self, fact: Fact, value: Option<impl ToString>) {
        self.facts.extend(value.map(|value| (fact, value.to_string())));
    }

    pub fn note_header(&mut self, fact: Fact, name: &str) {
        if self.has_header(name) {
            self.facts.push((fact, String::from_utf8_lossy(self.headers[name].as_bytes()).into_owned()));
        }
    }

    pub fn note_tags(&mut self, tags: &Tags) {
        self.facts.retain(|(fact, _)| !matches!(fact, Fact::Tag(_)));
        self.facts.extend(tags.iter().map(|(key, value)| (Fact::Tag(key.clone()), value.clone())));
    }
}
