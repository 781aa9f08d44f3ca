//! Tests of consensus through its public interface: the rules of the paper and the thesis, scripts, models and random
//! clusters.

mod cluster;
mod doubts;
mod figure2;
mod forgetting;
mod lateness;
mod model;
mod safety;
mod scripts;
mod shortages;
mod surviving;
mod thesis;
