//! Carries the fields that a type does not know through an update of its JSON value.
//!
//! Decoding the stored value and encoding it again shows what the type loses. Only that is added to the new value, so a
//! field or a map entry that the update removes stays removed.

#[cfg(test)]
mod tests;
mod tree;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::ser::Error as _;
use serde_json::Error;

use tree::{Field, Node};

/// A value that a field of the type would either reject or write back.
const PROBE: &str = r#"{"quorate probe":[[]]}"#;

/// Decodes JSON as the type, and encodes it again.
type RoundTrip<'a> = &'a dyn Fn(&[u8]) -> Result<Vec<u8>, Error>;

/// Returns `new` with the fields of `stored` that the type ignores.
pub(super) fn keep(stored: &[u8], new: Vec<u8>, round_trip: RoundTrip<'_>) -> Result<Vec<u8>, Error> {
    let known = round_trip(stored)?;
    if known == stored {
        return Ok(new);
    }
    let mut old = Node::parse(&known)?;
    add_extras(&Node::parse(stored)?, &mut old);
    remove_understood_extras(&mut old, round_trip);
    if !old.has_extras() {
        return Ok(new);
    }
    let mut merged = Node::parse(&new)?;
    copy_extras(&old, &mut merged)?;
    Ok(merged.to_json().into_bytes())
}

fn positions(fields: &[Field<'_>]) -> BTreeMap<String, usize> {
    fields.iter().enumerate().map(|(position, field)| (field.name.clone(), position)).collect()
}

/// Adds the fields that only `stored` has to `known`, which the type has made of it.
fn add_extras<'a>(stored: &Node<'a>, known: &mut Node<'a>) {
    match (stored, known) {
        (Node::Object(stored), Node::Object(known)) => {
            let positions = positions(known);
            for field in stored {
                match positions.get(&field.name) {
                    Some(&position) => add_extras(&field.value, &mut known[position].value),
                    None => known.push(Field { is_extra: true, ..field.clone() }),
                }
            }
        }
        (Node::List(stored), Node::List(known)) => {
            let mut free: BTreeSet<usize> = (0..known.len()).collect();
            for (index, element) in stored.iter().enumerate().filter(|(_, element)| !matches!(element, Node::Text(_))) {
                // A set changes the order. If no element agrees, the type spells a value in another way.
                let same = free.get(&index).copied();
                let mut candidates = same.into_iter().chain(free.iter().copied());
                if let Some(position) = candidates.find(|position| agrees(element, &known[*position])).or(same) {
                    free.remove(&position);
                    add_extras(element, &mut known[position]);
                }
            }
        }
        (_, _) => {}
    }
}

/// Whether the fields that both have are the same, apart from lists.
fn agrees(stored: &Node<'_>, known: &Node<'_>) -> bool {
    match (stored, known) {
        (Node::Object(stored), Node::Object(known)) => known.iter().all(|field| {
            stored.iter().find(|other| other.name == field.name).is_none_or(|other| agrees(&other.value, &field.value))
        }),
        (Node::Text(stored), Node::Text(known)) => stored == known,
        (Node::List(_), Node::List(_)) => true,
        (_, _) => false,
    }
}

/// Removes the extra fields that the type reads but does not write, as with `alias` and `skip_serializing_if`.
fn remove_understood_extras(old: &mut Node<'_>, round_trip: RoundTrip<'_>) {
    let mut names = BTreeSet::new();
    old.retain_extras(&mut |field| {
        names.insert(field.name.clone());
        true
    });
    let outcome_with = |is_probed: &dyn Fn(&str) -> bool| {
        let mut probe = old.clone();
        probe.retain_extras(&mut |field| {
            field.value = Node::Text(PROBE);
            is_probed(&field.name)
        });
        let json = round_trip(probe.to_json().as_bytes()).ok()?;
        Node::parse(&json).ok().map(|node| node.identity())
    };
    if names.is_empty() {
        return;
    }
    let unprobed = outcome_with(&|_| false);
    if outcome_with(&|_| true) != unprobed {
        names.retain(|name| outcome_with(&|other| other == name) == unprobed);
        old.retain_extras(&mut |field| names.contains(&field.name));
    }
}

/// Adds the extra fields of `old` to the objects of `new` that have taken the place of theirs.
fn copy_extras<'a>(old: &Node<'a>, new: &mut Node<'a>) -> Result<(), Error> {
    match (old, new) {
        (Node::Object(old), Node::Object(new)) => {
            let positions = positions(new);
            for field in old {
                match positions.get(&field.name) {
                    Some(&position) => copy_extras(&field.value, &mut new[position].value)?,
                    None if field.is_extra => new.push(field.clone()),
                    None => {}
                }
            }
            Ok(())
        }
        (Node::List(old), Node::List(new)) if old.iter().any(Node::has_extras) => {
            pair_elements(old, new)?.into_iter().try_for_each(|(from, to)| copy_extras(&old[from], &mut new[to]))
        }
        (_, _) => Ok(()),
    }
}

/// The old and the new index of each element that the list still has.
fn pair_elements(old: &[Node<'_>], new: &[Node<'_>]) -> Result<Vec<(usize, usize)>, Error> {
    let old_ids: Vec<_> = old.iter().map(Node::identity).collect();
    let new_ids: Vec<_> = new.iter().map(Node::identity).collect();
    let has_stayed = |index: usize| old_ids.get(index) == new_ids.get(index);
    let mut arrivals = BTreeMap::<&str, VecDeque<usize>>::new();
    for (index, id) in new_ids.iter().enumerate().filter(|(index, _)| !has_stayed(*index)) {
        arrivals.entry(id).or_default().push_back(index);
    }
    let mut pairs = Vec::new();
    let mut gone = Vec::new();
    for (from, id) in old_ids.iter().enumerate() {
        let to =
            if has_stayed(from) { Some(from) } else { arrivals.get_mut(id.as_str()).and_then(VecDeque::pop_front) };
        match to {
            Some(to) => pairs.push((from, to)),
            None => gone.push(from),
        }
    }
    let added: Vec<usize> = arrivals.into_values().flatten().collect();
    if gone.len() == 1 && gone == added {
        pairs.push((gone[0], gone[0]));
    } else if !added.is_empty() && gone.iter().any(|index| old[*index].has_extras()) {
        return Err(Error::custom(
            "the elements of a list have fields that the type does not know, and it is unclear which of the changed \
             elements they belong to; change one element at a time, or collect such fields with #[serde(flatten)]",
        ));
    }
    Ok(pairs)
}
