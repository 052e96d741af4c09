//! A cluster member, as the API reports it.

use quorate_core::MemberId;

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The id.
    pub id: MemberId,
    /// Empty until it has started.
    pub name: String,
    /// The URLs at which peers reach it.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach it. Empty until it has started.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which receives the log but does not vote.
    pub is_learner: bool,
}

impl Member {
    /// Whether this is another member than `old`, with one of its peer URLs.
    pub(crate) fn has_address_of(&self, old: &Member) -> bool {
        self.id != old.id && self.peer_urls.iter().any(|url| old.peer_urls.contains(url))
    }

    /// Whether this is the machine of `old` with a new disk: it has its address, and its name if `old` ever started.
    pub(crate) fn replaces(&self, old: &Member) -> bool {
        self.has_address_of(old) && (old.name.is_empty() || old.name == self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, peer_urls: &[&str]) -> Member {
        let peer_urls = peer_urls.iter().map(|url| url.to_string()).collect();
        Member { id: MemberId::new(id), name: name.into(), peer_urls, client_urls: Vec::new(), is_learner: false }
    }

    #[test]
    fn a_replacement_needs_the_name_and_one_of_the_urls() {
        let old = member(1, "a", &["x", "y"]);
        assert!(member(2, "a", &["y", "z"]).replaces(&old));
        assert!(!member(2, "b", &["x", "y"]).replaces(&old));
        assert!(!member(2, "a", &["z"]).replaces(&old));
        assert!(!old.replaces(&old));
        assert!(member(2, "a", &["x"]).replaces(&member(1, "", &["x"])), "the old member never started");
    }
}
