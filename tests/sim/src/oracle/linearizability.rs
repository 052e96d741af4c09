//! An independent check that uses only values and times, not revisions or the ledger: Wing and Gong's search with
//! Lowe's cache, from `todc-utils`. Its cost grows quickly with concurrency, so it covers a dedicated key with few
//! clients.

use crate::history::{Entry, Op, Outcome, Span};
use std::collections::BTreeSet;
use std::time::Duration;
use todc_utils::{Action, History, Specification, WGLChecker};

/// The key that the search checks. It is only written by puts with unique values.
pub const REGISTER_KEY: &str = "wgl";

#[derive(Clone, Debug)]
enum Call {
    Write(String),
    Read(Option<String>),
}

struct Register;

impl Specification for Register {
    type State = Option<String>;
    type Operation = Call;

    fn init() -> Self::State {
        None
    }

    fn apply(call: &Call, state: &Self::State) -> (bool, Self::State) {
        match call {
            Call::Write(value) => (true, Some(value.clone())),
            Call::Read(value) => (value == state, state.clone()),
        }
    }
}

/// The value returned, if `entry` is a successful linearizable read of the key.
fn read(entry: &Entry) -> Option<Option<String>> {
    let Op::Get { span, serializable: false, revision: 0 } = &entry.op else { return None };
    let Outcome::Read { kvs, .. } = &entry.outcome else { return None };
    (*span == Span::key(REGISTER_KEY)).then(|| kvs.first().map(|kv| kv.value.clone()))
}

/// Whether the calls on [`REGISTER_KEY`] are linearizable.
pub(super) fn is_linearizable(entries: &[Entry]) -> bool {
    let observed: BTreeSet<String> = entries.iter().filter_map(read).flatten().collect();
    let calls = entries.iter().filter_map(|entry| {
        let Op::Put { key, value, .. } = &entry.op else { return Some((entry, Call::Read(read(entry)?))) };
        // A write with an unknown outcome that no read observed can be treated as never applied.
        let counts = matches!(entry.outcome, Outcome::Done { .. })
            || entry.outcome == Outcome::Unknown && observed.contains(value);
        (key == REGISTER_KEY && counts).then(|| (entry, Call::Write(value.clone())))
    });
    let mut moments = Vec::new();
    for (process, (entry, call)) in calls.enumerate() {
        let end = if entry.outcome == Outcome::Unknown { Duration::MAX } else { entry.end };
        moments.push((entry.start, process, Action::Call(call.clone())));
        moments.push((end, process, Action::Response(call)));
    }
    // At equal times, invocations sort before responses.
    moments.sort_by_key(|(at, _, action)| (*at, matches!(action, Action::Response(_))));
    let actions: Vec<_> = moments.into_iter().map(|(_, process, action)| (process, action)).collect();
    actions.is_empty() || WGLChecker::<Register>::is_linearizable(History::from_actions(actions))
}
