//! [`Command`]: what a client asks of the agent.

use holdfast_types::id::VolumeId;
use serde::Deserialize;

use crate::answer::{Code, Failure};
use crate::share::ShareSpec;
use crate::spec::VolumeSpec;
use crate::status::FormattedState;
use crate::when_full::WhenFull;

pub const CONTROL_VERSION: u32 = 1;
const WAIT_DEFAULT_MS: u64 = 30_000;

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "command", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    Attach {
        volume: VolumeSpec,
        #[serde(default = "wait_default")]
        wait_ms: u64,
    },
    Detach {
        volume: VolumeId,
        /// Detach even while a client uses the device; its requests fail from then on.
        #[serde(default)]
        force: bool,
        /// The cluster keeps the attachment, which can be resumed; the component that made it for this host ends it.
        #[serde(default)]
        keep: bool,
        #[serde(default = "wait_default")]
        wait_ms: u64,
    },
    /// Records in the volume whether it carries a file system; answered once a quorum has recorded it.
    SetFormatted {
        volume: VolumeId,
        formatted: FormattedState,
        #[serde(default = "wait_default")]
        wait_ms: u64,
    },
    SetWhenFull {
        volume: VolumeId,
        when_full: WhenFull,
    },
    MountShare {
        share: ShareSpec,
    },
    /// Gives up what a share has not written, and fails every call on its mount.
    StopShare {
        volume: VolumeId,
    },
    Status {},
    Shutdown {},
}

impl Command {
    /// Checks the version first: an agent cannot judge what else a command of a later version contains.
    pub fn parse(line: &[u8]) -> Result<Command, Failure> {
        let malformed = |error: serde_json::Error| Failure { code: Code::Malformed, message: error.to_string() };
        let mut object: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(line).map_err(malformed)?;
        match object.remove("version") {
            Some(version) if version == CONTROL_VERSION => {}
            version => {
                let version = version.unwrap_or_default();
                let message = format!("unsupported version {version}, expected {CONTROL_VERSION}");
                return Err(Failure { code: Code::Version, message });
            }
        }
        serde_json::from_value(serde_json::Value::Object(object)).map_err(malformed)
    }
}

fn wait_default() -> u64 {
    WAIT_DEFAULT_MS
}

#[cfg(test)]
mod tests {
    use holdfast_attach_peers::AttachMode;

    use super::*;

    const ID: &str = "00000000-0000-0000-0000-000000000001";

    #[test]
    fn documented_commands_are_parsed() {
        let line = format!(
            r#"{{"version":1,"command":"attach","volume":{{"volume":"{ID}","mode":"take-over","nbd_socket":"/s",
            "nodes":[{{"node":"{ID}","address":"127.0.0.1:7"}}]}}}}"#
        );
        let Ok(Command::Attach { volume, wait_ms }) = Command::parse(line.as_bytes()) else { panic!("{line}") };
        assert_eq!((volume.mode, wait_ms), (AttachMode::TakeOver, WAIT_DEFAULT_MS));
        assert_eq!(volume.check(), Ok(()));
        let line = format!(r#"{{"version":1,"command":"detach","volume":"{ID}","wait_ms":5}}"#);
        let volume = ID.parse().unwrap();
        assert_eq!(
            Command::parse(line.as_bytes()).unwrap(),
            Command::Detach { volume, force: false, keep: false, wait_ms: 5 }
        );
        assert_eq!(Command::parse(br#"{"command":"status","version":1}"#).unwrap(), Command::Status {});
        assert_eq!(Command::parse(br#"{"version":1,"command":"shutdown"}"#).unwrap(), Command::Shutdown {});
    }

    #[test]
    fn invalid_commands_are_refused_with_a_reason() {
        let cases: [(&[u8], Code); 8] = [
            (b"", Code::Malformed),
            (b"status", Code::Malformed),
            (b"[1]", Code::Malformed),
            (br#"{"command":"status"}"#, Code::Version),
            (br#"{"version":2,"command":"from the future"}"#, Code::Version),
            (br#"{"version":1,"command":"format"}"#, Code::Malformed),
            (br#"{"version":1,"command":"status","more":1}"#, Code::Malformed),
            (br#"{"version":1,"command":"detach","volume":"../x"}"#, Code::Malformed),
        ];
        for (line, code) in cases {
            let failure = Command::parse(line).expect_err("refused");
            assert_eq!(failure.code, code, "{}", String::from_utf8_lossy(line));
            assert!(!failure.message.is_empty());
        }
    }
}
