//! The architectures that releases are made for, with their names in Rust, in Debian and in images.

use std::env::consts::ARCH;

use anyhow::{Result, bail};

/// The names are those of Debian and of images.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub fn of_host() -> Result<Architecture> {
        match ARCH {
            "x86_64" => Ok(Architecture::Amd64),
            "aarch64" => Ok(Architecture::Arm64),
            other => bail!("releases are made for amd64 and arm64, not for {other}: select one with --arch"),
        }
    }

    pub fn is_host(self) -> bool {
        self.processor() == ARCH
    }

    pub fn name(self) -> &'static str {
        match self {
            Architecture::Amd64 => "amd64",
            Architecture::Arm64 => "arm64",
        }
    }

    /// The target of rustc.
    pub fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.processor())
    }

    /// A program of Debian's compiler for this architecture, such as `gcc`.
    pub fn tool(self, name: &str) -> String {
        format!("{}-linux-gnu-{name}", self.processor())
    }

    /// What cargo needs besides `--target`.
    pub fn cross_variables(self) -> [(String, String); 2] {
        let target = self.target().replace('-', "_");
        [format!("CC_{target}"), format!("CARGO_TARGET_{}_LINKER", target.to_uppercase())]
            .map(|variable| (variable, self.tool("gcc")))
    }

    pub fn processor(self) -> &'static str {
        match self {
            Architecture::Amd64 => "x86_64",
            Architecture::Arm64 => "aarch64",
        }
    }
}
