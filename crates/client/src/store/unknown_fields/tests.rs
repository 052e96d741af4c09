use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::store::{Decode as _, Encode as _, Json};

#[derive(Default, Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Host {
    #[serde(alias = "number")]
    id: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

fn update<T: Serialize + DeserializeOwned>(stored: &str, change: impl FnOnce(&mut T)) -> Result<String, Error> {
    let mut value = Json::<T>::decode(b"k", stored.to_owned().into())?;
    change(&mut value);
    Json::<T>::encode_update(b"k", &value, stored.as_bytes()).map(|json| String::from_utf8(json).unwrap())
}

#[test]
fn an_unknown_field_keeps_its_text() {
    let unknown = r#""z":{"b":123456789012345678901234567890,"a":[1.10,null]}"#;
    let updated = update(&format!("\u{feff} {{ {unknown}, \"id\": 1 }}\n"), |host: &mut Host| host.id = 2);
    assert_eq!(updated.unwrap(), format!(r#"{{"id":2,{unknown}}}"#));
}

#[test]
fn what_the_update_removes_stays_removed() {
    let updated =
        update(r#"{"a":{"id":1,"note":"n","x":1},"b":{"id":2,"x":2}}"#, |hosts: &mut BTreeMap<String, Host>| {
            hosts.remove("b");
            hosts.get_mut("a").unwrap().note = None;
        });
    assert_eq!(updated.unwrap(), r#"{"a":{"id":1,"x":1}}"#);
}

#[test]
fn an_alias_and_a_skipped_field_are_not_unknown() {
    let updated = update(r#"{"number":1,"note":null,"x":1}"#, |host: &mut Host| host.id = 2);
    assert_eq!(updated.unwrap(), r#"{"id":2,"x":1}"#);
    let renumber = |hosts: &mut Vec<Host>| hosts.iter_mut().for_each(|host| host.id += 10);
    assert_eq!(update(r#"[{"number":1},{"id":2,"note":null}]"#, renumber).unwrap(), r#"[{"id":11},{"id":12}]"#);
}

#[test]
fn unknown_fields_follow_their_element() {
    let updated = |change: fn(&mut Vec<Host>)| update(r#"[{"id":1,"x":1},{"id":2,"x":2}]"#, change).unwrap();
    assert_eq!(updated(|hosts| hosts.reverse()), r#"[{"id":2,"x":2},{"id":1,"x":1}]"#);
    assert_eq!(updated(|hosts| hosts.retain(|host| host.id == 2)), r#"[{"id":2,"x":2}]"#);
    assert_eq!(updated(|hosts| hosts.insert(0, Host::default())), r#"[{"id":0},{"id":1,"x":1},{"id":2,"x":2}]"#);
    assert_eq!(updated(|hosts| hosts[0].id = 2), r#"[{"id":2,"x":1},{"id":2,"x":2}]"#);
}

#[test]
fn a_set_may_reorder_its_elements() {
    let updated = update(r#"[{"id":2,"x":2},{"id":1,"x":1}]"#, |_: &mut BTreeSet<Host>| {});
    assert_eq!(updated.unwrap(), r#"[{"id":1,"x":1},{"id":2,"x":2}]"#);
}

#[test]
fn an_update_fails_if_the_owner_of_a_field_is_unclear() {
    let renumber = |hosts: &mut Vec<Host>| hosts.iter_mut().for_each(|host| host.id += 10);
    assert_matches!(update(r#"[{"id":1,"x":1},{"id":2}]"#, renumber), Err(Error::InvalidValue { .. }));
}
