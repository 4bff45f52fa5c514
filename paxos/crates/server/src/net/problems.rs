//! The results of the last check of a node's certificates.

#[derive(Clone, Debug, Default)]
pub(super) struct Problems {
    /// Why the changed files are not in use.
    pub(super) reload: Option<String>,
    /// Why the certificate in use fails between nodes.
    pub(super) links: Vec<String>,
}
