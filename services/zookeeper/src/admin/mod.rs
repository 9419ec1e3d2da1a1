//! What operators ask a server: the four-letter words, and the commands of the admin server.

pub(crate) mod dump;
pub(crate) mod four_letter;
pub(crate) mod http;
