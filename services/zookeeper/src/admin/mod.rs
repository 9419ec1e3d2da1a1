//! The interfaces for operators: the four-letter words, the commands of the admin server, and
//! metrics.

pub(crate) mod dump;
pub(crate) mod four_letter;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod transfer;
