//! Compares the password hashes of the two clusters.
//!
//! A password that is set on the target gets a new salt, so its hash says nothing about the source's. It counts as a
//! repetition of the source's password until that changes again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::credentials::is_bcrypt;

/// The result of the last comparison.
#[derive(Default)]
pub struct Passwords {
    /// The auth revisions of the source and the target. The result holds until either changes.
    pub revisions: Option<(u64, u64)>,
    /// The users whose passwords differ.
    pub different: Vec<String>,
    /// The users whose passwords were set on the target.
    pub unverified: Vec<String>,
    copies: BTreeMap<String, TargetHash>,
}

/// A user's hash on the target.
struct TargetHash {
    hash: Bytes,
    /// If it was set on the target, the source's hash when it was first seen.
    repeats: Option<Bytes>,
}

impl Passwords {
    pub fn compare(&mut self, source: &BTreeMap<String, Bytes>, target: &BTreeMap<String, Bytes>) {
        self.different.clear();
        self.unverified.clear();
        let mut previous = std::mem::take(&mut self.copies);
        for name in source.keys().chain(target.keys()).collect::<BTreeSet<_>>() {
            let (Some(original), Some(hash)) = (source.get(name), target.get(name)) else {
                self.different.push(name.clone());
                continue;
            };
            let repeats = match previous.remove(name) {
                Some(seen) if seen.hash == hash => seen.repeats,
                seen => {
                    let was_set_on_target = !is_bcrypt(hash) && (is_bcrypt(original) || seen.is_some());
                    was_set_on_target.then(|| original.clone())
                }
            };
            if original != hash {
                let list = if repeats.as_ref() == Some(original) { &mut self.unverified } else { &mut self.different };
                list.push(name.clone());
            }
            self.copies.insert(name.clone(), TargetHash { hash: hash.clone(), repeats });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_that_was_set_on_the_target_counts_until_the_source_changes_again() {
        let hashes = |hash: &'static str| BTreeMap::from([("app".to_owned(), Bytes::from(hash))]);
        let mut passwords = Passwords::default();
        for (source, target, different, unverified) in [
            ("$2a", "$2a", 0, 0),
            ("$2b", "$2a", 1, 0),
            ("$2b", "$argon-a", 0, 1),
            ("$2b", "$argon-a", 0, 1),
            ("$2c", "$argon-a", 1, 0),
            ("$2c", "$argon-b", 0, 1),
        ] {
            passwords.compare(&hashes(source), &hashes(target));
            let found = (passwords.different.len(), passwords.unverified.len());
            assert_eq!(found, (different, unverified), "{source} and {target}");
        }
    }
}
