//! The parts of `--auto-membership` that need a running member. The crate `start` decides whether it founds or joins.

pub(crate) mod growth;
pub(crate) mod rivals;
pub(crate) mod scheme;
pub(crate) mod survivor;
