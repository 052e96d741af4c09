//! The cluster's CA, certificates and encryption key.
//!
//! The CA and the key have no owner, so they outlive the resource together with the volumes. Neither is generated
//! again while something may depend on the one that went missing.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::runtime::events::EventType;
use quorate_tls::pki::{Days, Host};
use serde_json::json;

use super::observe::Objects;
use crate::api::QuorateCluster;
use crate::error::Error;
use crate::owner::Owner;
use crate::pki::rotation::Rotation;
use crate::pki::{Authority, CertificateSecret, Subject, random_secret, required_value};

/// The component label of a CA that the operator has generated.
pub const CA: &str = "ca";

const CA_OVERLAP_MINUTES: u32 = 30 * 24 * 60;

/// The CA that [`ensure_ca`] last returned.
pub async fn load_ca(owner: &Owner, cluster: &QuorateCluster) -> Result<Authority, Error> {
    let name = if cluster.spec.tls.ca_secret.is_some() { cluster.signer_secret() } else { cluster.ca_secret() };
    Ok(Rotation::from_secret(&required_secret(owner, &name, "the CA").await?)?.authority())
}

pub async fn required_secret(owner: &Owner, name: &str, content: &str) -> Result<Secret, Error> {
    let missing = || Error::blocked("SecretMissing", format!("Secret {name} does not exist; create it with {content}"));
    owner.get(name).await?.ok_or_else(missing)
}

pub struct CurrentCa {
    /// Issues the certificates.
    pub authority: Authority,
    /// Set while clients must load a new CA.
    pub warning: Option<String>,
    /// Set if the user has not renewed their CA in time.
    pub problem: Option<String>,
}

pub async fn ensure_ca(owner: &Owner, cluster: &QuorateCluster) -> Result<CurrentCa, Error> {
    let Some(given) = &cluster.spec.tls.ca_secret else {
        return Ok(CurrentCa { authority: ensure_own_ca(owner, cluster).await?, warning: None, problem: None });
    };
    let now = Timestamp::now().as_second();
    let wanted = Authority::from_secret(&required_secret(owner, given, "the CA").await?)?;
    let problem =
        wanted.overdue_expiry(now)?.map(|time| format!("the CA in Secret {given} expires at {time}; renew it"));
    let name = cluster.signer_secret();
    let labels = cluster.labels("signer");
    let secret = owner.get_own::<Secret>(&name, &labels).await?;
    if let Some(secret) = &secret {
        owner.adopt(secret).await?;
    }
    let stored = secret.as_ref().map(Rotation::from_secret).transpose()?;
    let mut rotation = stored.clone().unwrap_or_else(|| Rotation::new(wanted.clone()));
    let overlap_minutes = cluster.spec.tls.ca_overlap_minutes.unwrap_or(CA_OVERLAP_MINUTES);
    let switch = rotation.advance(wanted, now, i64::from(overlap_minutes) * 60)?;
    if stored.as_ref() != Some(&rotation) {
        owner.apply::<Secret>(&name, &labels, rotation.to_secret()).await?;
    }
    let advice = "restart the clients that read ca.crt only at startup, such as kube-apiserver";
    let warning = switch.map(|time| format!("the CA has a new key; before {time}, {advice}"));
    Ok(CurrentCa { authority: rotation.authority(), warning, problem })
}

/// Generates or renews the CA.
async fn ensure_own_ca(owner: &Owner, cluster: &QuorateCluster) -> Result<Authority, Error> {
    let name = cluster.ca_secret();
    let labels = cluster.labels(CA);
    let Some(secret) = owner.get_own::<Secret>(&name, &labels).await? else {
        let issued = cluster.member_secret();
        if owner.get_own::<Secret>(&issued, &cluster.labels("certificate")).await?.is_some() {
            let advice = format!("put it back, or delete Secret {issued} too to replace every certificate");
            return Err(Error::blocked("SecretMissing", format!("Secret {name} with the CA is gone; {advice}")));
        }
        let ca = Authority::generate(Days::CA)?;
        owner.create_retained::<Secret>(&name, &labels, ca.to_secret()).await?;
        return Ok(ca);
    };
    owner.keep_retained(&secret, &labels).await?;
    renew_ca(owner, &secret).await
}

/// Reads a CA that the operator has generated, and extends its life if that is due.
pub async fn renew_ca(owner: &Owner, secret: &Secret) -> Result<Authority, Error> {
    let name = secret.name_any();
    let ca = Authority::from_secret(secret)?;
    let Some(renewed) = ca.renewed()? else { return Ok(ca) };
    owner.merge::<Secret>(&name, renewed.to_secret()).await?;
    owner.event(EventType::Normal, "CertificateIssued", format!("renewed the CA in Secret {name}")).await;
    Ok(renewed)
}

/// Members reload their certificates, so renewing them restarts nothing.
pub async fn ensure_certificates(owner: &Owner, cluster: &QuorateCluster, ca: &Authority) -> Result<(), Error> {
    let member = Subject { common_name: "member".into(), hosts: member_hosts(cluster)? };
    for (name, subject, endpoints) in [
        (cluster.member_secret(), member, None),
        (cluster.admin_secret(), Subject::client("root"), Some(cluster.endpoint())),
    ] {
        let secret = CertificateSecret { name, labels: cluster.labels("certificate"), subject, endpoints };
        secret.ensure(owner, ca, &cluster.spec.tls).await?;
    }
    Ok(())
}

fn member_hosts(cluster: &QuorateCluster) -> Result<Vec<Host>, Error> {
    let service = format!("{}.{}", cluster.name(), cluster.namespace());
    let own = [
        format!("*.{}", cluster.service_host(&cluster.peer_service())),
        format!("*.{}", cluster.keyspace_domain()),
        cluster.service_host(cluster.name()),
        format!("{service}.svc"),
        service,
        cluster.name().to_owned(),
    ];
    let hosts: Result<Vec<Host>, _> = own.iter().chain(&cluster.spec.tls.extra_hosts).map(|it| it.parse()).collect();
    Ok(hosts?.into_iter().chain(Host::loopback()).collect())
}

/// Generates the encryption key if necessary, and checks that the Secrets exist before any pod depends on them.
pub async fn ensure_keys(owner: &Owner, cluster: &QuorateCluster, objects: &Objects) -> Result<(), Error> {
    let spec = &cluster.spec;
    if let Some(name) = cluster.key_secret() {
        let may_generate =
            spec.encryption.key_secret.is_none() && spec.restore.is_none() && !objects.may_be_encrypted();
        if may_generate && owner.get::<Secret>(&name).await?.is_none() {
            let body = json!({ "immutable": true, "data": { "key": ByteString(random_secret().into_bytes()) } });
            owner.create_retained::<Secret>(&name, &cluster.labels("encryption"), body).await?;
            let note = format!("keep a copy of Secret {name} elsewhere: the data and its backups are lost without it");
            owner.event(EventType::Normal, "KeyGenerated", note).await;
        }
        let secret = required_secret(owner, &name, "the key of the data or the archive").await?;
        required_value(&secret, "key")?;
        owner.keep_retained(&secret, &cluster.labels("encryption")).await?;
    }
    if let Some(name) = &spec.encryption.old_key_secret {
        required_value(&required_secret(owner, name, "the previous encryption key").await?, "key")?;
    }
    if let Some(name) = &spec.backup.credentials_secret {
        required_secret(owner, name, "the credentials of the backup store").await?;
    }
    Ok(())
}
