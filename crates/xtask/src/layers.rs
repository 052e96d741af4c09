//! `cargo xtask layers`: checks the dependencies between workspace crates against an allow list.
//!
//! Only normal dependencies are checked, so tests may depend on any layer.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use serde_json::Value;

use crate::cargo::{self, array, packages, text};

/// Each crate and the workspace crates that it may depend on. Every workspace member must be listed.
const ALLOWED: &[(&str, &[&str])] = &[
    ("quorate-sabotage", &[]),
    ("quorate-bolt", &[]),
    ("quorate-checker", &[]),
    ("quorate-compression", &[]),
    ("quorate-core", &[]),
    ("quorate-crypto", &[]),
    ("quorate-interop", &[]),
    ("quorate-os", &[]),
    ("quorate-transfer", &["quorate-os"]),
    ("quorate-proto", &[]),
    ("quorate-wal", &["quorate-compression", "quorate-sabotage"]),
    ("quorate-tls", &["quorate-os"]),
    ("quorate-endpoint", &["quorate-os", "quorate-tls"]),
    ("quorate-storage", &["quorate-compression", "quorate-core", "quorate-os", "quorate-sabotage"]),
    (
        "quorate-node",
        &[
            "quorate-storage",
            "quorate-wal",
            "quorate-core",
            "quorate-proto",
            "quorate-tls",
            "quorate-endpoint",
            "quorate-bolt",
            "quorate-client",
            "quorate-compression",
            "quorate-crypto",
            "quorate-os",
            "quorate-sabotage",
        ],
    ),
    ("quorate-backup", &["quorate-node", "quorate-compression", "quorate-core", "quorate-crypto", "quorate-endpoint"]),
    (
        "quorate-server",
        &[
            "quorate-node",
            "quorate-backup",
            "quorate-crypto",
            "quorate-interop",
            "quorate-os",
            "quorate-client",
            "quorate-proto",
            "quorate-core",
            "quorate-tls",
            "quorate-endpoint",
        ],
    ),
    ("quorate-client", &["quorate-proto", "quorate-tls", "quorate-endpoint"]),
    (
        "quorate-admin",
        &[
            "quorate-bolt",
            "quorate-client",
            "quorate-crypto",
            "quorate-endpoint",
            "quorate-proto",
            "quorate-tls",
            "quorate-transfer",
        ],
    ),
    ("quorate-operator", &["quorate-admin", "quorate-client", "quorate-proto", "quorate-tls"]),
    // Without the node, the server and the backup crate, so that a change to those does not rebuild it.
    (
        "quorate-cli",
        &[
            "quorate-admin",
            "quorate-client",
            "quorate-endpoint",
            "quorate-interop",
            "quorate-os",
            "quorate-proto",
            "quorate-tls",
            "quorate-transfer",
        ],
    ),
    (
        "quorate",
        &[
            "quorate-admin",
            "quorate-cli",
            "quorate-server",
            "quorate-backup",
            "quorate-crypto",
            "quorate-os",
            "quorate-client",
            "quorate-proto",
        ],
    ),
    (
        "quorate-sim",
        &[
            "quorate-node",
            "quorate-storage",
            "quorate-wal",
            "quorate-core",
            "quorate-proto",
            "quorate-sabotage",
            "quorate-checker",
            "quorate-backup",
            "quorate-endpoint",
            "quorate-server",
            "quorate-client",
        ],
    ),
    ("quorate-model", &[]),
    ("quorate-testkit", &[]),
    ("xtask", &[]),
    // These two drive server processes over the network, so they must not use server internals.
    // `quorate-tls` generates the tests' certificates, and three benchmarks embed the node or its store.
    ("quorate-tests", &["quorate-testkit", "quorate-proto", "quorate-client", "quorate-tls", "quorate-checker"]),
    (
        "quorate-benches",
        &["quorate-testkit", "quorate-proto", "quorate-client", "quorate-core", "quorate-node", "quorate-storage"],
    ),
];

/// Fails with a list of all violations, if there are any.
pub fn run() -> Result<()> {
    let metadata = cargo::metadata(&["--no-deps"])?;
    let violations = check(&metadata);
    if violations.is_empty() {
        println!("{} crates, all dependencies allowed", packages(&metadata).count());
        return Ok(());
    }
    bail!("{}", violations.join("\n"))
}

fn check(metadata: &Value) -> Vec<String> {
    let members: BTreeSet<&str> = packages(metadata).map(|package| text(&package["name"])).collect();
    let mut violations = Vec::new();
    for package in packages(metadata) {
        let name = text(&package["name"]);
        let Some((_, allowed)) = ALLOWED.iter().find(|(known, _)| *known == name) else {
            violations.push(format!("{name}: missing from ALLOWED in crates/xtask/src/layers.rs"));
            continue;
        };
        for dependency in array(&package["dependencies"]).filter(|dependency| dependency["kind"].is_null()) {
            let to = text(&dependency["name"]);
            if to == "quorate-sabotage" && array(&dependency["features"]).next().is_some() {
                violations.push(format!("{name} -> {to}: must not enable any features"));
            }
            if members.contains(to) && !allowed.contains(&to) {
                violations.push(format!("{name} -> {to}: dependency not allowed"));
            }
        }
        for (feature, enables) in package["features"].as_object().into_iter().flatten() {
            let arms = array(enables).any(|other| text(other).starts_with("quorate-sabotage/"));
            if arms && (name != "quorate-sim" || feature != "sabotage") {
                violations
                    .push(format!("{name}: feature {feature} arms quorate-sabotage; only the simulation may do that"));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A dependency's name and kind. The kind of a normal dependency is `None`.
    type Dependency<'a> = (&'a str, Option<&'a str>);

    fn workspace(crates: &[(&str, &[Dependency<'_>])]) -> Value {
        let packages: Vec<Value> = crates
            .iter()
            .map(|(name, dependencies)| {
                let dependencies: Vec<Value> =
                    dependencies.iter().map(|(name, kind)| json!({ "name": name, "kind": kind })).collect();
                json!({ "name": name, "dependencies": dependencies })
            })
            .collect();
        json!({ "packages": packages })
    }

    #[test]
    fn a_dependency_on_a_higher_layer_is_reported() {
        let metadata = workspace(&[
            ("quorate-core", &[("quorate-storage", None), ("bytes", None)]),
            ("quorate-storage", &[("quorate-core", None)]),
        ]);
        assert_eq!(check(&metadata), ["quorate-core -> quorate-storage: dependency not allowed"]);
    }

    #[test]
    fn dev_dependencies_are_ignored() {
        let metadata = workspace(&[("quorate-core", &[("quorate-storage", Some("dev"))]), ("quorate-storage", &[])]);
        assert_eq!(check(&metadata), [""; 0]);
    }

    #[test]
    fn only_the_simulation_may_arm_failpoints() {
        let arm = |name: &str, feature: &str| {
            let features = json!({ feature: ["quorate-sabotage/armed"] });
            json!({ "packages": [{ "name": name, "dependencies": [], "features": features }] })
        };
        assert_eq!(check(&arm("quorate-sim", "sabotage")), [""; 0]);
        assert_eq!(check(&arm("quorate-sim", "default")).len(), 1);
        assert_eq!(check(&arm("quorate", "sabotage")).len(), 1);
        let dependency = json!({ "name": "quorate-sabotage", "kind": null, "features": ["armed"] });
        let metadata = json!({ "packages": [
            { "name": "quorate-sabotage", "dependencies": [] },
            { "name": "quorate-wal", "dependencies": [dependency] },
        ] });
        assert_eq!(check(&metadata), ["quorate-wal -> quorate-sabotage: must not enable any features"]);
    }

    #[test]
    fn an_unlisted_crate_is_reported() {
        assert_eq!(check(&workspace(&[("quorate-extra", &[])])).len(), 1);
    }
}
