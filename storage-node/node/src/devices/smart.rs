//! [`Smart`]: what a disk reports about its own wear. `smartctl` knows the dialects of NVMe, SCSI and ATA.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

/// From this share of its endurance on, a disk is reported as worn: there is time left to replace it.
const WORN_PERCENT: u32 = 90;
const ANSWER_WITHIN: &str = "20s";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Smart {
    pub(crate) serial: String,
    pub(crate) wear_percent: Option<u32>,
    pub(crate) predicts_failure: bool,
}

impl Smart {
    /// Has no values if the disk has no SMART, or this process lacks `smartctl` or the right to ask.
    pub(crate) fn read(device: &Path) -> Smart {
        let mut command = Command::new("timeout");
        command.args([
            ANSWER_WITHIN,
            "smartctl",
            "--json",
            "--info",
            "--health",
            "--attributes",
            "--log=devstat",
            "--",
        ]);
        // The exit status is a set of findings, which the output has too.
        let output = command.arg(device).stdin(Stdio::null()).output().map(|output| output.stdout).unwrap_or_default();
        Smart::parse(&serde_json::from_slice(&output).unwrap_or_default())
    }

    fn parse(report: &Value) -> Smart {
        let pages = report["ata_device_statistics"]["pages"].as_array().into_iter().flatten();
        let rows = pages.filter_map(|page| page["table"].as_array()).flatten();
        let ata = rows.filter(|row| row["name"] == "Percentage Used Endurance Indicator").map(|row| &row["value"]);
        let nvme = &report["nvme_smart_health_information_log"]["percentage_used"];
        let scsi = &report["scsi_percentage_used_endurance_indicator"];
        Smart {
            serial: report["serial_number"].as_str().unwrap_or_default().to_owned(),
            wear_percent: ata.chain([nvme, scsi]).find_map(|percent| percent.as_u64()?.try_into().ok()),
            predicts_failure: report["smart_status"]["passed"] == false,
        }
    }

    /// Why the disk should be replaced.
    pub(crate) fn warning(&self) -> Option<String> {
        if self.predicts_failure {
            return Some("SMART predicts its failure".into());
        }
        let worn = self.wear_percent.filter(|percent| *percent >= WORN_PERCENT);
        worn.map(|percent| format!("{percent} % of its endurance are used"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn wear_is_read_in_each_dialect() {
        let row = json!({ "name": "Percentage Used Endurance Indicator", "value": 90 });
        let pages = json!([{ "table": [{ "name": "Power-on Hours", "value": 7 }] }, { "table": [row] }]);
        let reports = [
            (json!({ "nvme_smart_health_information_log": { "percentage_used": 89 } }), Some(89), false),
            (json!({ "scsi_percentage_used_endurance_indicator": 0 }), Some(0), false),
            (json!({ "ata_device_statistics": { "pages": pages } }), Some(90), true),
            (json!({ "smart_status": { "passed": false } }), None, true),
            (Value::Null, None, false),
        ];
        for (report, percent, warns) in reports {
            let smart = Smart::parse(&report);
            assert_eq!((smart.wear_percent, smart.warning().is_some()), (percent, warns), "{report}");
        }
    }
}
