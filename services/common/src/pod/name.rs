//! The host name of a pod, which says where its siblings and its StatefulSet are.

use super::api::Api;

/// A group has no more members.
pub(super) const MAX_REPLICAS: u32 = 32;

/// `SET-ORDINAL[.SERVICE.NAMESPACE…]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PodName {
    pub(super) set: String,
    pub(super) ordinal: u32,
    /// Empty, or with a dot at its beginning.
    domain: String,
}

impl PodName {
    pub(super) fn parse(host: &str) -> Result<Self, String> {
        let is_label = |label: &str| {
            let is_allowed = |char| matches!(char, 'a'..='z' | '0'..='9' | '-');
            !label.is_empty() && label.chars().all(is_allowed)
        };
        let (pod, domain) = host.split_at(host.find('.').unwrap_or(host.len()));
        let name = pod.rsplit_once('-').and_then(|(set, ordinal)| {
            Some(Self {
                set: set.into(),
                ordinal: ordinal.parse().ok()?,
                domain: domain.into(),
            })
        });
        // The others spell this pod's host from its number.
        name.filter(|name| is_label(&name.set) && name.host(name.ordinal) == host)
            .filter(|_| host.split('.').all(is_label))
            .ok_or_else(|| "it is no host name such as NAME-0.SERVICE.NAMESPACE.svc".into())
    }

    pub(super) fn host(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}{}", self.set, self.domain)
    }

    /// The id and the host of each of so many replicas.
    pub(super) fn hosts(&self, replicas: u32) -> impl Iterator<Item = (u32, String)> {
        (0..replicas).map(|ordinal| (ordinal + 1, self.host(ordinal)))
    }

    pub(super) fn namespace(&self) -> Option<&str> {
        self.domain.split('.').nth(2)
    }

    pub(super) fn api(&self) -> Result<Api, String> {
        let namespace = self.namespace().ok_or(
            "--pod names no namespace. Write NAME-N.SERVICE.NAMESPACE.svc; outside of Kubernetes, add --replicas",
        )?;
        Api::of_pod(namespace, &self.set)
    }
}
