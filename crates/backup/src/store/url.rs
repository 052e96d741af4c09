//! Parses `s3://`, `gs://`, `az://` and `file://` URLs.

use crate::BackupError;
use object_store::path::Path;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use url::Url;

/// The address of an archive or of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupUrl {
    text: String,
    pub(super) service: Service,
    pub(super) path: Path,
}

/// The cloud variants hold the bucket or container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Service {
    S3(String),
    Gcs(String),
    Azure(String),
    File(PathBuf),
    /// A store that the simulation supplies. No text parses to it.
    #[cfg(feature = "testing")]
    Simulated,
}

impl BackupUrl {
    /// Whether `text` starts like a URL of any kind, as opposed to a path.
    pub fn is_url(text: &str) -> bool {
        text.split_once("://").is_some_and(|(scheme, _)| {
            !scheme.is_empty() && scheme.chars().all(|character| character.is_ascii_alphanumeric())
        })
    }

    #[cfg(feature = "testing")]
    pub(super) fn simulated() -> Self {
        Self { text: "simulated://archive".into(), service: Service::Simulated, path: Path::default() }
    }

    /// The path of a `file://` URL.
    pub fn local_path(&self) -> Option<&std::path::Path> {
        if let Service::File(path) = &self.service { Some(path) } else { None }
    }
}

impl FromStr for BackupUrl {
    type Err = BackupError;

    fn from_str(text: &str) -> Result<Self, BackupError> {
        let text = text.trim();
        // These errors do not repeat the URL, which may hold a secret.
        let invalid = |reason: &str| BackupError::Config(reason.to_owned());
        let expected = "expected s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or file:///PATH";
        let url = Url::parse(text).ok().filter(|_| Self::is_url(text)).ok_or_else(|| invalid(expected))?;
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
            return Err(invalid("the URL must not hold credentials or options; set them in the environment"));
        }
        if url.port().is_some() {
            return Err(invalid("the URL names a bucket, not a server; set the endpoint in the environment"));
        }
        if url.fragment().is_some() {
            return Err(invalid("write # in the URL as %23"));
        }
        let bucket = || url.host_str().map(str::to_owned).ok_or_else(|| invalid("the URL has no bucket"));
        let service = match url.scheme() {
            "s3" => Service::S3(bucket()?),
            "gs" => Service::Gcs(bucket()?),
            "az" => Service::Azure(bucket()?),
            "file" => Service::File(
                url.to_file_path().map_err(|()| invalid("a file URL needs an absolute path, as in file:///PATH"))?,
            ),
            _ => return Err(invalid(expected)),
        };
        let path = Path::from_url_path(url.path()).map_err(|error| invalid(&error.to_string()))?;
        Ok(Self { text: text.trim_end_matches('/').to_owned(), service, path })
    }
}

impl fmt::Display for BackupUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_a_service_and_a_path() {
        for (text, service, path) in [
            ("s3://b/a/c/", Service::S3("b".into()), "a/c"),
            ("gs://b", Service::Gcs("b".into()), ""),
            (" az://b/a%20c ", Service::Azure("b".into()), "a c"),
            ("file:///my backups/x", Service::File("/my backups/x".into()), "my backups/x"),
        ] {
            let url: BackupUrl = text.parse().unwrap();
            assert_eq!((url.service, url.path.as_ref()), (service, path));
        }
    }

    #[test]
    fn errors_give_the_cause_but_no_secret() {
        for (text, expected) in [
            ("/var/backup", "expected s3://"),
            ("https://example.com/b", "expected s3://"),
            ("s3:///path", "no bucket"),
            ("s3://id:secret@b/a", "credentials"),
            ("az://b/a?sig=secret", "credentials"),
            ("s3://localhost:9000/b", "endpoint"),
            ("file://relative/path", "absolute path"),
            ("s3://b/a//c", "empty"),
        ] {
            let error = text.parse::<BackupUrl>().unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
