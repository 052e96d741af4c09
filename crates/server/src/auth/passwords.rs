//! Password hashing and verification. Both are deliberately slow, so they run on a few dedicated threads behind a
//! limited queue.
//!
//! New passwords use argon2id with OWASP's recommended parameters (19 MiB, two passes). Imported hashes may be bcrypt.
//! Unknown users are verified against a dummy hash, so that timing does not reveal whether a user exists.

use crate::request::limits::Limit;
use crate::request::status::status;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Argon2, PasswordHash as Argon2Hash};
use base64::Engine;
use quorate_core::auth::PasswordHash;
use quorate_node::Error;
use quorate_node::budget::{Budget, Use};
use quorate_node::env::Env;
use quorate_node::stages::{self, Stage};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

/// What a password check allocates at once.
pub const PASSWORD_CHECK_BYTES: u64 = 19 << 20;
/// A check begins only if it leaves this much of the real memory for the kernel and for what others allocate meanwhile.
/// Between the two, that grows with what clients hold.
const SPARE_BYTES_MIN: u64 = 6 << 20;
const SPARE_BYTES_MAX: u64 = 16 << 20;
/// How long it waits for that, and how often it looks.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(3);
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// More threads would starve other work of CPU, and each needs 19 MiB of memory.
const THREADS_MAX: usize = 4;
/// The member's memory for each of those threads.
const MEMORY_PER_THREAD: usize = 256 << 20;

/// Maximum cost of an imported bcrypt hash. A higher cost would occupy a thread for minutes.
const BCRYPT_COST_MAX: u32 = 16;

/// Verified against when the user does not exist. It has the same parameters as a new hash, with a random salt and
/// output. A matching password would still be rejected. It is a constant because hashing is slow.
const DUMMY_HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$xoZ5ORHT14UWMn1XxG+4QQ$+tM8UigK5gbMenhv86dchaqgqgNuFS0wxMO97NeT4v8";

/// Hashes and verifies passwords.
pub struct Passwords {
    env: Arc<dyn Env>,
    threads: Arc<Semaphore>,
    /// A job waits here first, so that one keyspace's backlog does not delay the logins of another.
    keyspace_threads: Semaphore,
    thread_count: usize,
    budget: Budget,
}

impl Passwords {
    /// `queue_max` limits the running and waiting jobs combined.
    pub fn new(budget: Budget, queue_max: usize, env: Arc<dyn Env>) -> Self {
        let thread_count = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let thread_count = thread_count.min(budget.memory_bytes() / MEMORY_PER_THREAD).max(1);
        let threads = Arc::new(Semaphore::new(thread_count));
        let keyspace_threads = Semaphore::new(thread_count);
        Self { env, threads, keyspace_threads, thread_count, budget: budget.with_cap(Use::PasswordChecks, queue_max) }
    }

    /// The same threads, with one keyspace's share of the queue.
    pub fn share(&self, keyspace: &str) -> Self {
        Self {
            env: Arc::clone(&self.env),
            threads: Arc::clone(&self.threads),
            keyspace_threads: Semaphore::new(self.thread_count),
            thread_count: self.thread_count,
            budget: self.budget.keyspace(keyspace),
        }
    }

    /// Hashes a new password.
    ///
    /// # Errors
    /// Fails if the queue is full.
    pub async fn hash(&self, password: String) -> Result<PasswordHash, Status> {
        self.work(move || hash(&password)).await?.map_err(Status::internal)
    }

    /// Whether `password` matches `hash`. Without a hash, it does the same work and returns `false`.
    ///
    /// # Errors
    /// Fails if the queue is full.
    pub async fn verify(&self, hash: Option<PasswordHash>, password: String) -> Result<bool, Status> {
        let known = hash.is_some();
        let hash = hash.unwrap_or_else(|| PasswordHash::new(DUMMY_HASH));
        let matches = self.work(move || verify(&hash, &password)).await?;
        Ok(matches && known)
    }

    /// The number of running and waiting jobs.
    pub fn queued(&self) -> usize {
        self.budget.used(Use::PasswordChecks)
    }

    fn has_memory(&self) -> bool {
        let spare_bytes = (SPARE_BYTES_MIN + self.budget.charged_bytes().0 as u64).min(SPARE_BYTES_MAX);
        self.budget.free_bytes() >= PASSWORD_CHECK_BYTES + spare_bytes
    }

    async fn work<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
        let Ok(_queued) = self.budget.try_charge(Use::PasswordChecks, 1) else {
            return Err(Limit::LoginQueue.rejection());
        };
        let start = Instant::now();
        let stopped = || status(Error::Stopped);
        let _keyspace_permit = self.keyspace_threads.acquire().await.map_err(|_| stopped())?;
        let permit = self.threads.clone().acquire_owned().await.map_err(|_| stopped())?;
        while !self.has_memory() {
            if start.elapsed() >= MEMORY_WAIT_MAX {
                return Err(Limit::Memory.rejection());
            }
            tokio::time::sleep(MEMORY_POLL_INTERVAL).await;
        }
        let (done, outcome) = oneshot::channel();
        let task = async move {
            // The job holds the permit, not the caller, so a client that disconnects cannot cause an extra thread to
            // start.
            let _permit = permit;
            // The caller may have been canceled.
            let _ = done.send(work());
        };
        self.env.spawn_dedicated("quorate-login", Box::pin(task));
        let outcome = outcome.await.map_err(|_| stopped());
        stages::record(Stage::Password, start.elapsed());
        outcome
    }
}

fn hash(password: &str) -> Result<PasswordHash, String> {
    let salt: [u8; 16] = rand::random();
    let hash =
        Argon2::default().hash_password_with_salt(password.as_bytes(), &salt).map_err(|error| error.to_string())?;
    Ok(PasswordHash::new(&hash.to_string()))
}

fn verify(hash: &PasswordHash, password: &str) -> bool {
    let text = hash.expose();
    if is_bcrypt(text) {
        // A malformed hash matches no password.
        return bcrypt::verify(password, text).unwrap_or(false);
    }
    Argon2Hash::new(text).is_ok_and(|hash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok())
}

fn is_bcrypt(hash: &str) -> bool {
    hash.starts_with("$2")
}

/// Parses a hash that a client sent instead of a password: a base64-encoded bcrypt string, as etcd members send it.
///
/// # Errors
/// Fails if the hash is malformed or its cost is not between 4 and 16.
pub fn imported(base64_text: &str) -> Result<PasswordHash, Status> {
    let bad =
        || Status::invalid_argument("etcdserver: hashedPassword is not the base64 of a bcrypt hash of cost 4 to 16");
    let text = base64::engine::general_purpose::STANDARD.decode(base64_text).map_err(|_| bad())?;
    let text = String::from_utf8(text).map_err(|_| bad())?;
    let parts: bcrypt::HashParts = text.parse().map_err(|_| bad())?;
    if is_bcrypt(&text) && (4..=BCRYPT_COST_MAX).contains(&parts.get_cost()) {
        Ok(PasswordHash::new(&text))
    } else {
        Err(bad())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use quorate_node::env::OsEnv;

    fn passwords(queue_max: usize) -> Passwords {
        Passwords::new(Budget::new(None), queue_max, Arc::new(OsEnv::new()))
    }

    #[tokio::test]
    async fn accepts_only_the_correct_password_of_an_existing_user() {
        let passwords = passwords(8);
        let hash = passwords.hash("pass".into()).await.unwrap();
        assert!(hash.expose().starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{}", hash.expose());
        assert_ne!(hash, passwords.hash("pass".into()).await.unwrap(), "each hash has its own salt");
        assert!(passwords.verify(Some(hash.clone()), "pass".into()).await.unwrap());
        assert!(!passwords.verify(Some(hash), "Pass".into()).await.unwrap());
        assert!(!passwords.verify(None, "pass".into()).await.unwrap());
        assert!(!passwords.verify(Some(PasswordHash::new("nonsense")), "nonsense".into()).await.unwrap());
    }

    #[tokio::test]
    async fn unknown_users_cost_as_much_to_verify_as_real_ones() {
        let new = passwords(8).hash("pass".into()).await.unwrap();
        let (new, dummy) = (Argon2Hash::new(new.expose()).unwrap(), Argon2Hash::new(DUMMY_HASH).unwrap());
        let costs = |hash: &Argon2Hash| {
            let salt = hash.salt.unwrap().len();
            let output = hash.hash.unwrap().len();
            (hash.algorithm.to_string(), hash.version, hash.params.to_string(), salt, output)
        };
        assert_eq!(costs(&dummy), costs(&new));
        // The error must be a mismatch, which shows that the hash was computed. A malformed hash fails early with
        // another error.
        let result = Argon2::default().verify_password(b"pass", &dummy);
        assert_eq!(result, Err(argon2::password_hash::Error::PasswordInvalid));
    }

    #[tokio::test]
    async fn bcrypt_hashes_can_be_imported() {
        let text = bcrypt::hash("pass", 4).unwrap();
        let base64_text = base64::engine::general_purpose::STANDARD.encode(&text);
        let passwords = passwords(8);
        let hash = imported(&base64_text).unwrap();
        assert!(passwords.verify(Some(hash.clone()), "pass".into()).await.unwrap());
        assert!(!passwords.verify(Some(hash), "other".into()).await.unwrap());
        let costly = base64::engine::general_purpose::STANDARD.encode(text.replacen("$04$", "$31$", 1));
        for bad in [text.as_str(), "", "cGFzcw==", &costly] {
            assert_eq!(imported(bad).unwrap_err().code(), tonic::Code::InvalidArgument, "{bad}");
        }
    }

    #[tokio::test]
    async fn job_canceled_while_queued_never_runs() {
        let passwords = passwords(8);
        let threads = u32::try_from(passwords.threads.available_permits()).unwrap();
        let busy = passwords.threads.acquire_many(threads).await.unwrap();
        let (started, has_started) = oneshot::channel();
        let waiting = passwords.work(move || started.send(()));
        assert!(waiting.now_or_never().is_none());
        drop(busy);
        has_started.await.unwrap_err();
        assert_eq!(passwords.queued(), 0);
    }

    #[tokio::test]
    async fn a_login_does_not_wait_for_the_backlog_of_another_keyspace() {
        let all = passwords(40);
        let busy = all.share("busy");
        let quiet = all.share("quiet");
        let running = all.threads.acquire_many(all.thread_count as u32).await.unwrap();
        let mut backlog: Vec<_> = (0..40).map(|_| busy.work(|| ()).boxed()).collect();
        backlog.retain_mut(|job| job.now_or_never().is_none());
        assert_eq!(all.queued(), 20);
        let mut login = quiet.work(|| ()).boxed();
        assert!((&mut login).now_or_never().is_none());
        drop(running);
        // The rest of the backlog is not polled, so it would keep any thread that it is offered.
        backlog.remove(0).await.unwrap();
        tokio::time::timeout(Duration::from_secs(20), login).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn full_queue_rejects_requests() {
        let passwords = passwords(0);
        assert_eq!(passwords.hash("pass".into()).await.unwrap_err().code(), tonic::Code::ResourceExhausted);
        assert_eq!(passwords.queued(), 0);
    }
}
