//! Serves the web console's files. The console is a client of the JSON gateway, so nothing here reads any data.

use super::console_compute::{decode, diff};
use super::middleware::{discard_body, get_or_head, with_gzip};
use super::response::not_found;
use axum::Router;
use axum::middleware::map_request;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::post;
use http::{Uri, header};

/// Allows only the console's own files and requests to its own member. Trusted Types make the browser reject any
/// attempt to parse a string as markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../../console/src/", $name)))),*]
    };
}

/// The names and contents of the files in `console/src`.
const FILES: &[(&str, &str)] = files![
    "api.js",
    "app.js",
    "backup.js",
    "bursts.js",
    "bytes.js",
    "changelog.js",
    "chart.js",
    "compute.js",
    "diff.js",
    "dom.js",
    "events.js",
    "format.js",
    "icon.svg",
    "index.html",
    "kubernetes.js",
    "leaving.js",
    "monitor.js",
    "navigation.js",
    "recent.js",
    "revert.js",
    "revision.js",
    "selector.js",
    "session.js",
    "settings.js",
    "style.css",
    "value.js",
    "views/backup.js",
    "views/changes.js",
    "views/cluster.js",
    "views/editor.js",
    "views/history.js",
    "views/key.js",
    "views/keys.js",
    "views/keyspaces.js",
    "views/leases.js",
    "views/limits.js",
    "views/load.js",
    "views/login.js",
    "views/past.js",
    "views/revert.js",
    "views/search.js",
    "views/trash.js",
    "views/usage.js",
    "write.js",
];

/// The console's routes. The redirects are relative, so they also work under a reverse proxy's path.
pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let redirect = || get_or_head(async || Redirect::temporary("ui/"));
    Router::new()
        .route("/", redirect())
        .route("/ui", redirect())
        .route("/ui/", with_gzip(get_or_head(file)))
        .route("/ui/{*name}", with_gzip(get_or_head(file)))
        .route_layer(map_request(discard_body))
        .route("/ui/decode", post(decode))
        .route("/ui/diff", post(diff))
}

async fn file(uri: Uri) -> Response {
    let wanted = uri.path().strip_prefix("/ui/").filter(|name| !name.is_empty()).unwrap_or("index.html");
    let Some((name, content)) = FILES.iter().find(|(name, _)| *name == wanted) else { return not_found().await };
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // The files change with the binary, and must not be mixed with cached ones of another version.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, *content).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn every_source_file_is_served() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("console/src");
        let mut found = Vec::new();
        for directory in [root.clone(), root.join("views")] {
            let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
            found.extend(paths.filter(|path| path.is_file()));
        }
        found.sort();
        assert_eq!(found, FILES.iter().map(|(name, _)| root.join(name)).collect::<Vec<_>>());
    }
}
