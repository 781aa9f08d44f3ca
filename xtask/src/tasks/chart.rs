//! Checks the Helm chart with helm's own rules, with its schema, and against golden files of the rendered chart. The
//! check is skipped, with a message, if helm is missing.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::monitoring::{DASHBOARD, RENDERED};
use crate::offline::path_with_programs;
use crate::run::{self, Step};
use crate::tasks::tools;
use crate::workspace::Workspace;

const CHART: &str = "charts/holdfast";
/// Values that the schema must reject: a typo at each depth, a wrong type, an unknown word, and an Ingress without
/// a host.
const REFUSED: [&str; 8] = [
    "imagee.tag=x",
    "operator.replica=3",
    "operator.replicas=many",
    "image.pullPolicy=Maybe",
    "console.enabled=true,console.ingress.enabled=true",
    "monitoring.rules.enable=true",
    "monitoring.rules.docsUrl=docs",
    "monitoring.dashboard.labels=grafana_dashboard",
];
/// The oldest Kubernetes that the chart accepts. It gets the same objects as the newest.
const OLDEST: &str = "--kube-version=1.32.0";
/// What the chart refuses on older versions: everything, and VolumeAttributesClasses, each with the newest version that
/// does not have what it needs.
const REFUSED_BEFORE: [[&str; 2]; 2] = [
    ["--kube-version=1.31.14", "--set=operator.replicas=1"],
    ["--kube-version=1.33.13", "--set=volumeAttributesClasses[0].name=a,volumeAttributesClasses[0].parameters.b=c"],
];
/// The fields of `cluster.spec.storage`, each with the rest of a value that sets it.
const KINDS_OF_STORAGE: [(&str, &str); 3] =
    [("volumeClaimTemplate", ".size=2Gi"), ("devices", "[0].path=/dev/sdb"), ("hostPath", ".path=/data")];
/// Golden files of the rendered chart, each with its values.
const GOLDEN: [(&str, Option<&str>); 2] =
    [("xtask/testdata/chart/default.yaml", None), (RENDERED, Some("xtask/testdata/chart/everything.values.yaml"))];
/// CustomResourceDefinitions are left out of the golden files, because the templates contain them literally.
const DEFINITION: &str = "kind: CustomResourceDefinition";
/// Stands for the text of the dashboard in the golden files.
const LEFT_OUT: &str = "    (the dashboard)\n";

pub fn check(workspace: &Workspace) -> Result<()> {
    let path = path_with_programs(workspace);
    if !run::is_in(&path, "helm") && !tools::install_from_conda_forge(workspace, "kubernetes-helm", "helm")? {
        return run::skip("the checks of the chart", "helm is not installed");
    }
    Step::program(workspace, "chart", "helm", &["lint", "--strict", "--quiet", CHART]).env("PATH", &path).run()?;
    for value in REFUSED {
        let rendered = helm(workspace, &path, &["template", CHART, "--set", value]);
        ensure!(rendered.is_err(), "the chart's values.schema.json accepts {value}");
    }
    for options in REFUSED_BEFORE {
        let rendered = helm(workspace, &path, &[&["template", CHART], &options[..]].concat());
        ensure!(rendered.is_err(), "the chart accepts {}", options.join(" "));
    }
    for (kind, value) in KINDS_OF_STORAGE {
        let values = format!("--set=cluster.create=true,cluster.spec.storage.{kind}{value}");
        let rendered =
            helm(workspace, &path, &["template", CHART, "--show-only=templates/default-cluster.yaml", &values])?;
        let has_only_it =
            KINDS_OF_STORAGE.iter().all(|(other, _)| rendered.contains(&format!("{other}:")) == (*other == kind));
        ensure!(has_only_it, "the StorageCluster of {values} has another kind of storage:\n{rendered}");
    }
    for (golden, values) in GOLDEN {
        let values = values.map(|values| format!("--values={values}"));
        compare(workspace, &path, golden, values.as_deref())?;
    }
    let (default, _) = GOLDEN[0];
    compare(workspace, &path, default, Some(OLDEST))
}

/// Compares the rendered chart with its golden file, so that reviewers see the difference in the installed objects.
fn compare(workspace: &Workspace, path: &OsStr, golden: &str, option: Option<&str>) -> Result<()> {
    let mut arguments = vec!["template", "holdfast", CHART, "--namespace", "holdfast-system"];
    arguments.extend(option);
    let rendered = helm(workspace, path, &arguments)?;
    let objects = rendered.split("---\n").filter(|object| !object.contains(DEFINITION));
    // Some versions of helm keep empty lines at the end of an object.
    let without_empty_end = |object: &str| object.trim_end().lines().flat_map(|line| [line, "\n"]).collect::<String>();
    let objects: Vec<String> = objects.map(without_empty_end).collect();
    let rendered = objects.join("---\n").replace(&embedded(workspace)?, LEFT_OUT);
    let file = workspace.root.join(golden);
    if env::var_os("REWRITE").is_some() {
        return fs::write(&file, rendered).with_context(|| golden.to_owned());
    }
    let expected = fs::read_to_string(&file).with_context(|| golden.to_owned())?;
    ensure!(
        expected == rendered,
        "{golden} differs from the rendered chart: update it with REWRITE=1 and review the difference"
    );
    Ok(())
}

/// The text of the dashboard as the chart embeds it.
fn embedded(workspace: &Workspace) -> Result<String> {
    let text = fs::read_to_string(workspace.root.join(DASHBOARD)).context(DASHBOARD)?;
    Ok(text.lines().map(|line| format!("    {line}\n")).collect())
}

fn helm(workspace: &Workspace, path: &OsStr, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program(path, "helm"))
        .args(arguments)
        .current_dir(&workspace.root)
        .env("PATH", path)
        .stdin(Stdio::null())
        .output()?;
    ensure!(output.status.success(), "helm: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Searches the program in the given path, not in that of this process.
fn program(path: &OsStr, name: &str) -> OsString {
    let found = env::split_paths(path).map(|directory| directory.join(name)).find(|file| file.is_file());
    found.map_or_else(|| name.into(), Into::into)
}
