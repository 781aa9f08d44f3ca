//! Checks whether the processes of a storage cluster can be updated from their version to that of an image. Pure.
//!
//! Only neighbouring minor versions support each other's protocols and formats, and both run during an update, so an
//! update must not skip one. The first minor version of a major version follows the last one of the major version before.
//!
//! The operator knows the version of its own image whatever its tag is. Another image whose tag is not a version is not
//! checked.

use std::fmt;

use super::observed::{Observed, Pod};
use super::update::LEAVING_AGENT;

/// The last minor version of each major version that another one follows, beginning with major version 0. A release with
/// a new major version adds one.
const LAST_MINORS: &[u64] = &[];

/// Major and minor version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Version(u64, u64);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

impl Version {
    fn parse(text: &str) -> Option<Version> {
        let mut numbers = text.trim_prefix('v').splitn(3, '.');
        let version = Version(numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?);
        // `1.2` may be any tag; a version has three numbers.
        numbers.next().filter(|patch| patch.starts_with(|first: char| first.is_ascii_digit())).map(|_| version)
    }

    fn of_image(image: &str) -> Option<Version> {
        let image = image.split('@').next()?;
        let (_, tag) = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'))?;
        Version::parse(tag)
    }

    fn own() -> Version {
        Version::parse(env!("CARGO_PKG_VERSION")).expect("cargo accepts only versions with three numbers")
    }

    /// The neighbouring version on the way to a different one. `None`: this build does not know it, because it is in a
    /// major version that was not complete yet.
    fn neighbour(self, target: Version, last_minors: &[u64]) -> Option<Version> {
        let last = |major: u64| last_minors.get(usize::try_from(major).ok()?).copied();
        let Version(major, minor) = self;
        if target > self {
            match last(major) {
                Some(last) if minor >= last => Some(Version(major + 1, 0)),
                None if target.0 != major => None,
                _ => Some(Version(major, minor + 1)),
            }
        } else if minor > 0 {
            Some(Version(major, minor - 1))
        } else {
            major.checked_sub(1).and_then(|before| Some(Version(before, last(before)?)))
        }
    }
}

/// Why the pods cannot be updated to the image. `own_image`: the image of this operator.
pub fn obstacle(observed: &Observed, image: &str, own_image: &str) -> Option<String> {
    let target = if image == own_image { Version::own() } else { Version::of_image(image)? };
    let has_versions_as_tags = Version::of_image(own_image) == Some(Version::own());
    running(observed, has_versions_as_tags).into_iter().find_map(|(name, from)| {
        let why = refusal(from, target, LAST_MINORS)?;
        Some(format!("{name} runs {from} and the image {image} is {target}, but {why}; no pod is changed until then"))
    })
}

/// The versions that run now. A storage node that this operator cannot ask, which may be because of its version, counts
/// by the tag of its image, and so do agents and keepers. `by_tags`: tags are versions here. In a mirror with tags of its
/// own they are not.
fn running(observed: &Observed, by_tags: bool) -> Vec<(&str, Version)> {
    let by_tag = |pod: &Pod| Version::of_image(pod.image.as_deref().filter(|_| by_tags)?);
    let reported = observed.versions.iter().filter_map(|(name, build)| Some((name.as_str(), Version::parse(build)?)));
    let silent = observed.pods.iter().filter(|(name, pod)| pod.running && !observed.versions.contains_key(*name));
    let silent = silent.filter_map(|(name, pod)| Some((name.as_str(), by_tag(pod)?)));
    // Those of a Kubernetes node that is gone for good are not ready, and do not count.
    let hosts = observed
        .others
        .iter()
        .filter(|(component, _, pod)| pod.ready && ["agent", "keeper", LEAVING_AGENT].contains(&component.as_str()));
    let hosts = hosts.filter_map(|(_, name, pod)| Some((name.as_str(), by_tag(pod)?)));
    reported.chain(silent).chain(hosts).collect()
}

fn refusal(from: Version, target: Version, last_minors: &[u64]) -> Option<String> {
    match from.neighbour(target, last_minors) {
        _ if from == target => None,
        Some(next) if next == target => None,
        Some(next) => Some(format!("an update must not skip a minor version: update to {next} first")),
        None => {
            let own = Version::own();
            Some(format!("this operator is {own} and does not know which versions are between them: update it first"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "holdfast:anything";

    fn reported(builds: &[&str], image: &str) -> Option<String> {
        let name = |(i, build): (usize, &&str)| (format!("main-main-{i}"), (*build).to_owned());
        let versions = builds.iter().enumerate().map(name).collect();
        obstacle(&Observed { versions, ..Observed::default() }, image, OWN)
    }

    #[test]
    fn an_update_skips_no_minor_version() {
        for image in ["holdfast:0.2.9", "r:5000/holdfast:v0.3.0", "holdfast:0.1.0-rc1@sha256:00"] {
            assert_eq!(reported(&["0.2.0", "0.2.1"], image), None, "{image}");
        }
        let message = reported(&["0.2.0", "0.1.0"], "holdfast:0.3.0").unwrap();
        assert!(message.contains("main-main-1 runs 0.1 ") && message.contains("update to 0.2 first"), "{message}");
        let message = reported(&["0.3.0"], "holdfast:0.1.0").unwrap();
        assert!(message.contains("update to 0.2 first"), "{message}");
    }

    #[test]
    fn a_major_version_follows_the_last_minor_version_before_it() {
        let next = |from, to| refusal(from, to, &[9]);
        assert_eq!(next(Version(0, 9), Version(1, 0)), None);
        assert_eq!(next(Version(1, 0), Version(0, 9)), None);
        assert!(next(Version(0, 8), Version(1, 0)).unwrap().contains("update to 0.9 first"));
        assert!(next(Version(0, 9), Version(1, 1)).unwrap().contains("update to 1.0 first"));
        assert!(next(Version(1, 1), Version(0, 9)).unwrap().contains("update to 1.0 first"));
        for (from, to) in [((1, 4), (2, 0)), ((2, 0), (1, 4))] {
            let message = next(Version(from.0, from.1), Version(to.0, to.1)).unwrap();
            assert!(message.contains("update it first"), "{message}");
        }
    }

    #[test]
    fn the_last_minor_version_before_this_major_version_is_known() {
        assert_eq!(u64::try_from(LAST_MINORS.len()), Ok(Version::own().0));
    }

    #[test]
    fn a_tag_that_is_not_a_version_is_not_checked() {
        for image in
            ["holdfast", "r:5000/holdfast", "holdfast:latest", "holdfast:9f86d08", "holdfast:9.9", "h@sha256:0"]
        {
            assert_eq!(reported(&["0.1.0"], image), None, "{image}");
        }
        assert_eq!(reported(&["unknown"], "holdfast:9.0.0"), None);
        assert_eq!(reported(&[], "holdfast:9.0.0"), None, "no storage node runs yet");
    }

    #[test]
    fn the_operators_own_image_has_its_version_whatever_the_tag() {
        assert_eq!(reported(&[env!("CARGO_PKG_VERSION")], OWN), None);
        let message = reported(&["99.7.0"], OWN).unwrap();
        assert!(message.contains("main-main-0 runs 99.7 "), "{message}");
    }

    #[test]
    fn a_process_that_reports_no_version_counts_by_the_tag_of_its_image() {
        let own = concat!("holdfast:", env!("CARGO_PKG_VERSION"));
        let pod = |running, ready| Pod { running, ready, image: Some("holdfast:99.1.4".into()), ..Pod::default() };
        let node =
            |running| Observed { pods: [("node".to_owned(), pod(running, false))].into(), ..Observed::default() };
        let agent = |ready| Observed {
            others: vec![("agent".to_owned(), "agent-a".to_owned(), pod(true, ready))],
            ..Observed::default()
        };
        for observed in [node(true), agent(true)] {
            let message = obstacle(&observed, "holdfast:99.3.0", own).unwrap();
            assert!(message.contains("runs 99.1 ") && message.contains("update to 99.2 first"), "{message}");
            assert!(obstacle(&observed, own, own).is_some());
            assert_eq!(obstacle(&observed, "holdfast:99.2.0", own), None);
            assert_eq!(obstacle(&observed, "holdfast:99.3.0", OWN), None, "tags are not versions here");
        }
        for observed in [node(false), agent(false)] {
            assert_eq!(obstacle(&observed, "holdfast:99.3.0", own), None, "the new version may repair it");
        }
    }
}
