//! A keyspace's own client CA. A generated one outlives the resource for as long as the keyspace does.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use quorate_client::{Client, KeyspaceOptions};
use quorate_tls::ClientCa;
use quorate_tls::pki::Days;
use serde_json::json;

use super::{Host, manifests};
use crate::api::Keyspace;
use crate::cluster::secrets::renew_ca;
use crate::error::Error;
use crate::owner::{Labels, Owner};
use crate::pki::{Authority, required_value};

const COMPONENT: &str = "client-ca";

/// Brings the keyspace from `current`, the PEM that it trusts now, to its spec.
pub async fn apply(
    owner: &Owner,
    keyspace: &Keyspace,
    host: &Host,
    client: &Client,
    current: &str,
) -> Result<(), Error> {
    let labels = manifests::labels(keyspace, &host.cluster, COMPONENT);
    let bundle = format!("{}-ca-bundle", keyspace.name());
    let trust = |pem: &str| client.keyspace_update(keyspace.name(), KeyspaceOptions::new().client_ca(pem));
    let Some(name) = &keyspace.spec.client_ca_secret else {
        if !current.is_empty() {
            owner.delete_own::<Secret>(&bundle, &labels).await?;
            trust("").await?;
        }
        return Ok(());
    };
    if *name == bundle {
        return Err(Error::blocked("InvalidSpec", format!("the operator writes Secret {name}; use another name")));
    }
    let ca = ClientCa::from_pem(&certificates(owner, name, &labels, current.is_empty()).await?)
        .map_err(|error| Error::blocked("SecretInvalid", format!("tls.crt of Secret {name}: {error}")))?;
    if ca.pem() != current {
        trust(ca.pem()).await?;
    }
    // Kamaji signs with the first certificate of its CA file, and verifies the members with all of them.
    let both = ByteString([ca.pem().as_bytes(), host.ca.certificates()].concat());
    owner.apply::<Secret>(&bundle, &labels, json!({ "data": { "ca.crt": both } })).await?;
    Ok(())
}

/// Deletes a generated CA, so that a later keyspace of the same name does not trust this one's clients.
pub async fn delete(owner: &Owner, keyspace: &Keyspace, host: &Host) -> Result<(), Error> {
    let Some(name) = &keyspace.spec.client_ca_secret else { return Ok(()) };
    owner.delete_own::<Secret>(name, &manifests::labels(keyspace, &host.cluster, COMPONENT)).await
}

async fn certificates(owner: &Owner, name: &str, labels: &Labels, may_generate: bool) -> Result<Vec<u8>, Error> {
    let generated = match owner.get::<Secret>(name).await? {
        Some(secret) if owner.owns(&secret, labels) => renew_ca(owner, &secret).await?,
        Some(secret) => return Ok(required_value(&secret, "tls.crt")?.to_vec()),
        None if may_generate => {
            let ca = Authority::generate(Days::CA)?;
            owner.create_retained::<Secret>(name, labels, ca.to_secret()).await?;
            ca
        }
        None => {
            let advice = "create it, or remove spec.clientCaSecret to lock out the clients of the current CA";
            return Err(Error::blocked("SecretMissing", format!("Secret {name} does not exist; {advice}")));
        }
    };
    Ok(generated.certificates().to_vec())
}
