//! What every long-running program of Holdfast needs around its work: its log, the signals that stop it, a thread for
//! its probes, and a supervisor. It knows nothing about volumes, storage nodes or Kubernetes.

pub mod logging;
pub mod probes;
pub mod signals;
pub mod supervisor;
