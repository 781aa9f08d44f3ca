//! [`Finding`]: what the facts of a cluster and its nodes mean for Holdfast, with the remedy. Pure.

use std::time::Duration;

use super::facts::Facts;

const KUBERNETES_MIN: [u32; 2] = [1, 32];
const LINUX_MIN: [u32; 2] = [5, 10];
const REPLICAS: usize = 3;
/// Several times what the rest of a replicated write takes.
const SLOW_FLUSH: Duration = Duration::from_millis(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Holdfast does not work there, or that could not be checked.
    Problem(String),
    Warning(String),
}

pub fn of_cluster(version: &str, usable_nodes: usize) -> Vec<Finding> {
    let mut findings = Vec::new();
    if is_before(version, KUBERNETES_MIN) {
        let [major, minor] = KUBERNETES_MIN;
        findings
            .push(Finding::Problem(format!("Kubernetes {version} is too old; upgrade to {major}.{minor} or later")));
    }
    if usable_nodes < REPLICAS {
        findings.push(Finding::Warning(format!(
            "{REPLICAS} replicas need as many nodes, and the cluster has {usable_nodes} without a problem or a taint; add \
             nodes, or set holdfast.dev/replicas in the storage class"
        )));
    }
    findings
}

/// `facts` has the error if the pod on that node has failed.
pub fn of_node(kernel: &str, facts: &Result<Facts, String>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if is_before(kernel, LINUX_MIN) {
        let [major, minor] = LINUX_MIN;
        findings.push(Finding::Problem(format!("Linux {kernel} is too old; upgrade to {major}.{minor} or later")));
    }
    let facts = match facts {
        Ok(facts) => facts,
        Err(cause) => {
            findings.push(Finding::Problem(format!("it could not be checked: {cause}; check the node and --image")));
            return findings;
        }
    };
    findings.extend(facts.device_problem.as_ref().map(|cause| {
        Finding::Problem(format!("it cannot serve volumes: {cause}; load the modules with `modprobe -a fuse loop`"))
    }));
    findings.extend(facts.reclaim_problem.clone().map(Finding::Warning));
    if facts.is_io_uring_disabled {
        let text = "io_uring is off, so a storage node is slower; run `sysctl kernel.io_uring_disabled=1`";
        findings.push(Finding::Warning(text.into()));
    }
    match &facts.flush_time {
        Ok(time) if *time >= SLOW_FLUSH => findings.push(Finding::Warning(format!(
            "a flush takes {time:.1?}, and every write waits for one; give its storage node an SSD with power-loss protection"
        ))),
        Ok(_) => {}
        Err(cause) => findings.push(Finding::Warning(format!(
            "its disk could not be measured: {cause}; name a writable directory with --directory"
        ))),
    }
    findings
}

/// A version without numbers is not judged.
fn is_before(version: &str, minimum: [u32; 2]) -> bool {
    let numbers = version.trim_start_matches('v').split(|letter: char| !letter.is_ascii_digit());
    let numbers: Vec<u32> = numbers.take(2).map_while(|number| number.parse().ok()).collect();
    numbers.len() == 2 && numbers[..] < minimum[..]
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn good_facts() -> Facts {
        let flush_time = Ok(Duration::from_micros(200));
        Facts { device_problem: None, reclaim_problem: None, is_io_uring_disabled: false, flush_time }
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        for (kernel, is_too_old) in [("5.4.0-1-aws", true), ("5.10+", false), ("4.18.0-553.el8", true), ("6.1", false)]
        {
            assert_eq!(of_node(kernel, &Ok(good_facts())).len(), usize::from(is_too_old), "{kernel}");
        }
        assert_eq!(of_cluster("v1.32.0-eks-1", 3), []);
        assert_matches!(of_cluster("v1.9.11", 2)[..], [Finding::Problem(_), Finding::Warning(_)]);
    }

    #[test]
    fn a_slow_disk_is_a_warning_and_a_node_without_devices_or_without_a_check_is_a_problem() {
        let slow = Facts { flush_time: Ok(Duration::from_millis(12)), ..good_facts() };
        assert_matches!(&of_node("6.1", &Ok(slow))[..], [Finding::Warning(text)] if text.contains("12.0ms"));
        let without_fuse = Facts { device_problem: Some("cannot open /dev/fuse".into()), ..good_facts() };
        assert_matches!(&of_node("6.1", &Ok(without_fuse))[..], [Finding::Problem(text)] if text.contains("modprobe"));
        assert_matches!(of_node("6.1", &Err("ImagePullBackOff".into()))[..], [Finding::Problem(_)]);
    }
}
