//! The operations on items. Each checks its parameters, then finds its tables, and then checks the keys against them.

pub mod batches;
mod expressions;
mod older;
pub mod pages;
pub mod single;
pub mod transactions;
mod usage;
mod writes;
