//! The restores of the tool `ringraft`, which takes the options of a node from its command line.

use crate::admin::Restorer;
use crate::builder::Builder;
use crate::error::StartError;
use crate::node::Node;

#[doc(hidden)]
impl Builder<Node> {
    /// Opens or creates the data directory, for the restores of many groups.
    ///
    /// # Errors
    /// As [`restore`](Builder::restore).
    pub fn restorer(&self) -> Result<Restorer, StartError> {
        Restorer::open(&self.config)
    }
}
