//! Runs `docs/start/TUTORIAL.md` on a new cluster of three members, and compares each command's output with the page.

use quorate_testkit::{Process, Signal};
use quorate_tests::manual::{mask_times, recipe, transcript};

use crate::manual::Site;

const PAGE: &str = include_str!("../../docs/start/TUTORIAL.md");

/// The first lease ID in `text`.
fn lease_id(text: &str) -> Option<&str> {
    text.split_whitespace().find(|word| word.len() == 16 && word.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The test has a cluster, endpoints and a clock of its own.
fn mask_cluster(output: &str) -> String {
    let mask = |line: &str| {
        let end =
            ["Cluster: ", "Back to: ", "--cluster-id="].iter().find_map(|label| Some(line.find(label)? + label.len()));
        line[..end.unwrap_or(line.len())].to_owned()
    };
    output.split('\n').map(mask).collect::<Vec<_>>().join("\n")
}

#[test]
fn every_command_prints_what_the_page_shows() {
    let Some(mut site) = Site::new() else { return };
    site.start_three();
    let steps = transcript(PAGE);
    assert_eq!(steps.len(), PAGE.matches("\n$ ").count(), "a command is outside the console blocks");
    // The server chooses lease IDs. Like the reader, the test uses the one that it was granted in place of the page's.
    let shown_lease = lease_id(PAGE).unwrap();
    let mut granted_lease = shown_lease.to_owned();
    let environment = format!("{}\nexport QUORATE_COMMAND_TIMEOUT=60s", recipe("endpoints"));
    for (number, step) in steps.iter().enumerate() {
        let command = step.command.replace(shown_lease, &granted_lease);
        // With `exec`, the interrupt reaches the command instead of its shell.
        let exec = if step.is_interrupted { "exec " } else { "" };
        let shell = site.shell(1, &format!("{environment}\n{exec}{command}"));
        let process = Process::start(shell, site.machine(1).join(format!("step-{number}"))).unwrap();
        if step.is_interrupted {
            process.wait_until(&command, || process.log().len() >= step.output.len());
            process.signal(Signal::INT);
        }
        let status = process.wait_exit();
        let output = process.log();
        if command.starts_with("quorate lease grant") {
            lease_id(&output).expect("the grant prints an ID").clone_into(&mut granted_lease);
        }
        assert_eq!(
            mask_times(&mask_cluster(output.trim_end())),
            mask_times(&mask_cluster(&step.output)).replace(shown_lease, &granted_lease),
            "{command}"
        );
        if !step.is_interrupted {
            assert_eq!(status.success(), !step.output.starts_with("Error:"), "{command}: {status}");
        }
    }
}
