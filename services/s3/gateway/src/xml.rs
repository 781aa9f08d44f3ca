//! The XML of requests, as a tree of [`Element`]s, and that of responses.

use std::fmt::{Display, Write as _};

use holdfast_s3_engine::{Code, Error, Result};
use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;

const DEPTH_MAX: usize = 8;
/// A completion with 10,000 parts has four for each.
const ELEMENTS_MAX: usize = 50_000;
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

#[derive(Debug, Default)]
pub struct Element {
    name: String,
    pub text: String,
    children: Vec<Element>,
}

pub struct Writer(String);

/// Escapes what is written to it.
struct Text<'a>(&'a mut String);

impl Element {
    /// Attributes are left out, and a document type is refused.
    pub fn parse(document: &[u8]) -> Result<Element> {
        let mut reader = Reader::from_str(str::from_utf8(document).map_err(malformed)?);
        reader.config_mut().expand_empty_elements = true;
        let (mut open, mut count) = (vec![Element::default()], 0);
        loop {
            let text = match reader.read_event().map_err(malformed)? {
                Event::Start(start) if open.len() <= DEPTH_MAX && count < ELEMENTS_MAX => {
                    let name = start.local_name().as_ref().to_owned();
                    open.push(Element { name, ..Element::default() });
                    count += 1;
                    continue;
                }
                Event::End(_) if open.len() > 1 => {
                    let closed = open.pop();
                    open.last_mut().expect("the document is left").children.extend(closed);
                    continue;
                }
                Event::Text(text) => text.xml10_content(),
                Event::CData(text) => text.xml10_content(),
                Event::GeneralRef(name) => match name.resolve_char_ref().map_err(malformed)? {
                    Some(character) => character.to_string().into(),
                    None => resolve_xml_entity(&name).ok_or_else(|| malformed("unknown entity"))?.into(),
                },
                Event::Decl(_) | Event::Comment(_) => continue,
                Event::Eof if open.len() == 1 && open[0].children.len() == 1 => return Ok(open[0].children.remove(0)),
                _ => return Err(malformed("it is incomplete, too deep or too long, or has a document type")),
            };
            open.last_mut().expect("the document is left").text.push_str(&text);
        }
    }

    /// Refuses all other children, so that none is ignored.
    pub fn only(&self, names: &[&str]) -> Result<&Element> {
        match self.children.iter().find(|child| !names.contains(&child.name.as_str())) {
            Some(other) => {
                Err(Code::NotImplemented.with(format!("{:.60} in {:.60} is not supported", other.name, self.name)))
            }
            None => Ok(self),
        }
    }

    pub fn all(&self, name: &str) -> impl Iterator<Item = &Element> {
        self.children.iter().filter(move |child| child.name == name)
    }

    pub fn child(&self, name: &str) -> Result<Option<&Element>> {
        let mut children = self.all(name);
        let first = children.next();
        children.next().map_or(Ok(first), |_| Err(malformed(format_args!("{name} is given twice"))))
    }

    pub fn required_child(&self, name: &str) -> Result<&Element> {
        self.child(name)?.ok_or_else(|| malformed(format_args!("{:.60} has no {name}", self.name)))
    }

    /// What `parse` makes of the name and the text of a child.
    pub fn value<T>(&self, name: &str, parse: impl FnOnce(&str, &str) -> Result<T>) -> Result<Option<T>> {
        self.child(name)?.map(|child| parse(name, &child.only(&[])?.text)).transpose()
    }

    pub fn text_of(&self, name: &str) -> Result<Option<String>> {
        self.value(name, |_, text| Ok(text.to_owned()))
    }

    pub fn required<T>(&self, name: &str, parse: impl FnOnce(&str, &str) -> Result<T>) -> Result<T> {
        parse(name, &self.required_child(name)?.only(&[])?.text)
    }

    pub fn required_text(&self, name: &str) -> Result<String> {
        self.required(name, |_, text| Ok(text.to_owned()))
    }
}

/// Parses a text that has to be one of these.
pub fn one_of<T: Copy>(choices: &[(&str, T)]) -> impl FnOnce(&str, &str) -> Result<T> {
    move |name, text| {
        choices.iter().find(|(choice, _)| *choice == text.trim()).map(|(_, value)| *value).ok_or_else(|| {
            let choices: Vec<_> = choices.iter().map(|(choice, _)| *choice).collect();
            malformed(format_args!("{name} is {}", choices.join(" or ")))
        })
    }
}

/// The inverse of [`one_of`].
pub fn name_of<T: PartialEq>(names: &[(&'static str, T)], value: T) -> &'static str {
    names.iter().find(|(_, known)| *known == value).expect("every value has a name").0
}

pub fn malformed(cause: impl Display) -> Error {
    Code::MalformedXML.with(format!("the XML of the request is not valid: {:.200}", cause.to_string()))
}

impl Writer {
    pub fn document(root: &str, content: impl FnOnce(&mut Writer)) -> String {
        // Clients do not expect the namespace in these two.
        let namespace =
            if root == "Error" || root == "PostResponse" { String::new() } else { format!(" xmlns=\"{NAMESPACE}\"") };
        let mut writer = Writer(format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<{root}{namespace}>"));
        content(&mut writer);
        writer.0 + "</" + root + ">"
    }

    /// `name` may be followed by attributes.
    pub fn nested(&mut self, name: &str, content: impl FnOnce(&mut Writer)) -> &mut Writer {
        self.0.extend(["<", name, ">"]);
        content(self);
        self.0.extend(["</", name.split(' ').next().unwrap_or(name), ">"]);
        self
    }

    pub fn text(&mut self, name: &str, value: impl Display) -> &mut Writer {
        self.nested(name, |writer| writer.content(value))
    }

    pub fn maybe(&mut self, name: &str, value: Option<impl Display>) -> &mut Writer {
        self.each(name, value)
    }

    pub fn each(&mut self, name: &str, values: impl IntoIterator<Item: Display>) -> &mut Writer {
        values.into_iter().fold(self, |writer, value| writer.text(name, value))
    }

    pub fn content(&mut self, value: impl Display) {
        write!(Text(&mut self.0), "{value}").expect("a string grows");
    }
}

impl std::fmt::Write for Text<'_> {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        if !text.bytes().any(|byte| matches!(byte, b'&' | b'<' | b'>' | ..b' ')) {
            self.0.push_str(text);
            return Ok(());
        }
        for character in text.chars() {
            match character {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                // A parser would change a carriage return. For the others, clients have to ask for `encoding-type=url`.
                ..' ' => write!(self.0, "&#{};", u32::from(character))?,
                _ => self.0.push(character),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_key_comes_back_as_it_was(key in "[ \t\r\n&<>\"'\\]\\x01a€]{0,12}") {
            let document = Writer::document("Object", |xml| _ = xml.text("Key", &key));
            prop_assert_eq!(Element::parse(document.as_bytes())?.required_text("Key")?, key);
        }

        #[test]
        fn no_document_causes_a_panic(document in "(<a>|</a>|<b/>|&#x0;|&e;|&amp;|<!\\[CDATA\\[|\\]\\]>|<|x){0,12}") {
            let _ = Element::parse(document.as_bytes());
        }
    }

    #[test]
    fn entities_depth_and_unknown_elements_are_refused() {
        let deep = "<a>".repeat(100) + &"</a>".repeat(100);
        for document in ["<!DOCTYPE a [<!ENTITY e \"x\">]><a>&e;</a>", &deep, "<a>", "<a/><a/>", ""] {
            assert_eq!(Element::parse(document.as_bytes()).unwrap_err().code, Code::MalformedXML, "{document}");
        }
        let rule = Element::parse(b"<Rule><Transition/></Rule>").unwrap();
        assert_eq!(rule.only(&["Expiration"]).unwrap_err().message, "Transition in Rule is not supported");
    }
}
