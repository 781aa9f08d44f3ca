//! Every kind of service is treated alike, by its name.

mod diagnosis;
mod life;
mod site;
