//! Tests of the API: its client, its generated code, and its released names.

mod calls;
mod generated;
mod released;
