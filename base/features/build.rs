//! Without a build script, Cargo would ignore the features of the build dependencies.

fn main() {}
