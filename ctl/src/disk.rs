//! `holdfast disk …`: the disks of the cluster, and read-only inspection of a disk that no node has open.

use anyhow::{Context, Result, ensure};
use holdfast_storage_node_disk::file::FileDevice;
use holdfast_storage_node_store::inspect::{self, Finding, Severity};
use holdfast_wire_api::v1;

use crate::args::{ClusterOptions, Disk, Format};
use crate::client::{Cluster, block_on, open};
use crate::output::print_line;
use crate::{salvage, show};

/// Sets the desired state of a disk in the catalogue. Returns it, and then the other disks of its device.
pub async fn set_life(cluster: &Cluster, disk: &str, life: v1::DiskLife) -> Result<Vec<v1::ClusterDisk>> {
    let request = v1::SetDiskLifeRequest { disk: disk.to_owned(), life: life.into() };
    let response = cluster.call(|mut client| {
        let request = request.clone();
        async move { client.set_disk_life(request).await }
    });
    let v1::SetDiskLifeResponse { disk, same_device } = response.await?;
    Ok([vec![disk.context("the answer of the cluster contains no disk")?], same_device].concat())
}

fn change(cluster: ClusterOptions, disk: &str, life: v1::DiskLife, format: Format) -> Result<()> {
    let cluster = open(cluster)?;
    show::changed_disks(&block_on(set_life(&cluster, disk, life))?, format)
}

pub fn run(cluster: ClusterOptions, verb: Disk) -> Result<()> {
    match verb {
        Disk::List(format) => show::disks(cluster, format),
        Disk::Add { disk, format } => change(cluster, &disk, v1::DiskLife::Active, format),
        Disk::Remove { disk, format } => change(cluster, &disk, v1::DiskLife::Removing, format),
        Disk::Replace { disk, format } => change(cluster, &disk, v1::DiskLife::Lost, format),
        Disk::Revive { disk, format } => block_on(salvage::revive::run(&open(cluster)?, &disk, format)),
        Disk::Export(options) => block_on(salvage::export::run(&options)),
        Disk::Describe { device } => {
            describe(&FileDevice::open(&device)?).with_context(|| device.display().to_string())
        }
        Disk::Check { device } => {
            check(&FileDevice::open(&device)?).with_context(|| device.display().to_string())?;
            print_line!("{}: consistent", device.display());
            Ok(())
        }
    }
}

fn describe(device: &FileDevice) -> Result<()> {
    for part in device.parts()? {
        crate::output::print_text(format_args!("{}", inspect::describe(&part)?));
    }
    Ok(())
}

fn check(device: &FileDevice) -> Result<()> {
    let (parts, mut lost) = (device.parts()?, 0);
    for (part, number) in parts.iter().zip(1..) {
        let prefix = if parts.len() > 1 { format!("part {number}: ") } else { String::new() };
        let findings = match inspect::check(part) {
            // The parts behind it are checked nevertheless.
            Err(error) if parts.len() > 1 => vec![Finding { severity: Severity::Error, text: error.to_string() }],
            findings => findings?,
        };
        for finding in &findings {
            print_line!("{:?}: {prefix}{}", finding.severity, finding.text);
        }
        lost += findings.iter().filter(|finding| finding.severity == Severity::Error).count();
    }
    ensure!(lost == 0, "data is lost ({lost} errors)");
    Ok(())
}
