//! Where kube-apiserver stores an object. A path is a key without the `--etcd-prefix`.
//!
//! | Object | Namespaced | Cluster-scoped |
//! |---|---|---|
//! | Built in | `RESOURCE/NAMESPACE/NAME` | `RESOURCE/NAME` |
//! | Custom | `GROUP/RESOURCE/NAMESPACE/NAME` | `GROUP/RESOURCE/NAME` |
//!
//! A custom group always has a dot, a resource never has one, and no name has a slash. So a path is unambiguous even
//! if its value is encrypted.

pub const CLAIMS: &str = "persistentvolumeclaims";
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
pub const ENDPOINTS: &str = "services/endpoints";
pub const JOBS: &str = "jobs";
pub const NAMESPACES: &str = "namespaces";
pub const SERVICES: &str = "services/specs";
pub const STATEFUL_SETS: &str = "statefulsets";

/// Identifies the namespace, or an object in it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    /// Such as `secrets`, `services/specs` or `example.org/widgets`.
    pub resource: String,
    pub name: String,
}

impl ObjectId {
    pub fn new(resource: &str, name: &str) -> Self {
        Self { resource: resource.to_owned(), name: name.to_owned() }
    }

    /// Returns `None` if `path` does not belong to `namespace`.
    pub fn parse(path: &str, namespace: &str) -> Option<Self> {
        let (parent, name) = path.rsplit_once('/')?;
        if parent == NAMESPACES {
            return (name == namespace).then(|| Self::new(NAMESPACES, name));
        }
        let resource = parent.strip_suffix(namespace)?.strip_suffix('/')?;
        let is_group = |segment: &str| segment.contains('.') || segment == "services";
        let is_resource = match resource.split_once('/') {
            Some((group, plural)) => is_group(group) && !plural.contains('/'),
            None => !is_group(resource) && resource != NAMESPACES,
        };
        (is_resource && !name.is_empty()).then(|| Self::new(resource, name))
    }

    pub fn path(&self, namespace: &str) -> String {
        let Self { resource, name } = self;
        if resource == NAMESPACES { format!("{resource}/{name}") } else { format!("{resource}/{namespace}/{name}") }
    }

    /// The name of a custom resource's CRD.
    pub fn definition(&self) -> Option<String> {
        let (group, plural) = self.resource.split_once('/')?;
        group.contains('.').then(|| format!("{plural}.{group}"))
    }

    /// Whether the controller manager creates this object as soon as it sees a namespace without it.
    pub fn is_automatic(&self) -> bool {
        matches!((&*self.resource, &*self.name), ("serviceaccounts", "default") | ("configmaps", "kube-root-ca.crt"))
    }
}

impl std::fmt::Display for ObjectId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.resource, self.name)
    }
}

/// The resources that may hold a kind for which no CRD can be read.
pub fn conventional_resources(group: &str, kind: &str) -> Vec<String> {
    let singular = kind.to_ascii_lowercase();
    let plural = match singular.strip_suffix('y') {
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{stem}ies"),
        _ if singular.ends_with(['s', 'x']) => format!("{singular}es"),
        _ => format!("{singular}s"),
    };
    match (group, kind) {
        ("", "Endpoints") => vec![ENDPOINTS.into()],
        ("", "Node") => vec!["minions".into()],
        ("", "ReplicationController") => vec!["controllers".into()],
        ("", "Service") => vec![SERVICES.into()],
        ("networking.k8s.io", "Ingress") => vec!["ingress".into()],
        // Some of these groups are built in, and others come from CRDs.
        _ if group.ends_with(".k8s.io") => vec![format!("{group}/{plural}"), plural],
        _ if group.contains('.') => vec![format!("{group}/{plural}")],
        _ => vec![plural],
    }
}
