//! Runs the model checker. The search is breadth-first on one thread, so it reports a short counterexample.

use stateright::{Checker, Expectation, HasDiscoveries, Model};
use std::fmt::Debug;
use std::hash::Hash;

/// Whether `cargo xtask model` has asked for the larger bounds.
pub fn is_deep() -> bool {
    std::env::var_os("QUORATE_MODEL_DEEP").is_some()
}

/// What the checker needs of a model.
pub trait Checkable:
    Model<State: Hash + Debug + Clone + PartialEq + Send + Sync, Action: Debug + Clone + PartialEq> + Send + Sync + 'static
{
}

/// Panics unless all properties hold. Visits every state, unless the properties only ask for examples.
pub fn assert_holds(model: impl Checkable) {
    let wants_examples = model.properties().iter().all(|property| property.expectation == Expectation::Sometimes);
    let end = if wants_examples { HasDiscoveries::All } else { HasDiscoveries::AnyFailures };
    let checker = model.checker().finish_when(end).spawn_bfs().join();
    println!("{}: {} states", std::thread::current().name().unwrap_or_default(), checker.unique_state_count());
    let mut discoveries = checker.discoveries();
    let mut unreached = Vec::new();
    for property in checker.model().properties() {
        match (property.expectation, discoveries.remove(property.name)) {
            (Expectation::Always | Expectation::Eventually, Some(path)) => {
                let state = path.last_state().clone();
                panic!("\"{}\" fails after {:?}\n{state:?}", property.name, path.into_actions());
            }
            (Expectation::Sometimes, None) => unreached.push(property.name),
            _ => {}
        }
    }
    assert!(unreached.is_empty(), "never reached: {unreached:?}");
}

/// Panics unless some state violates `property`. `variant` says what is wrong with the model.
pub fn assert_fails(model: impl Checkable, property: &'static str, variant: &str) {
    let checker = model.checker().finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    let path = checker.discovery(property).unwrap_or_else(|| panic!("\"{property}\" holds {variant}"));
    println!("{variant}, \"{property}\" fails after {:?}", path.into_actions());
}
