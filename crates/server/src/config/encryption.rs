//! Loads the master keys for encryption at rest, from files or from commands that print them.

use super::settings::Settings;
use crate::error::StartError;
use quorate_crypto::{Keyring, MasterKey};
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use zeroize::Zeroizing;

/// Limit on a key file or a command's output.
const INPUT_BYTES_MAX: usize = 4096;

/// How often to check whether a command that has closed its output has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

type Secret = Zeroizing<Vec<u8>>;

/// Where the master keys come from. It has no `Debug`, because a command may contain credentials.
///
/// Commands run in `/bin/sh` with this process's environment and standard error.
#[derive(Clone)]
#[non_exhaustive]
pub struct KeySources {
    /// A file that holds the current key.
    pub file: Option<PathBuf>,
    /// A command that prints the current key, instead of `file`.
    pub command: Option<String>,
    /// Files that hold earlier keys.
    pub old_files: Vec<PathBuf>,
    /// A command that prints an earlier key.
    pub old_command: Option<String>,
    /// How long each command may run.
    pub command_timeout: Duration,
}

impl Default for KeySources {
    fn default() -> Self {
        let command_timeout = Duration::from_secs(30);
        Self { file: None, command: None, old_files: Vec::new(), old_command: None, command_timeout }
    }
}

impl KeySources {
    /// Reads the files and runs the commands. Returns `None` if there are none. Blocks.
    ///
    /// # Errors
    /// [`StartError::Config`], naming the flag at fault. It never contains a key or a command.
    pub fn load(&self) -> Result<Option<Keyring>, StartError> {
        let current = match (&self.file, &self.command) {
            (Some(path), None) => from_file("encryption-key-file", path)?,
            (None, Some(command)) => self.run("encryption-key-command", command)?,
            (Some(_), Some(_)) => {
                return Err(StartError::config(
                    "--encryption-key-file cannot be combined with --encryption-key-command",
                ));
            }
            (None, None) if self.old_files.is_empty() && self.old_command.is_none() => return Ok(None),
            (None, None) => {
                return Err(StartError::config(
                    "an old encryption key needs a current one; set --encryption-key-file or --encryption-key-command",
                ));
            }
        };
        let files = self.old_files.iter().map(|path| from_file("encryption-old-key-file", path));
        let commands = self.old_command.iter().map(|command| self.run("encryption-old-key-command", command));
        files.chain(commands).try_fold(Keyring::new(current), |keyring, old| Ok(keyring.with_old(old?))).map(Some)
    }

    fn run(&self, flag: &str, command: &str) -> Result<MasterKey, StartError> {
        parse(command_output(command, self.command_timeout), &format!("--{flag}"))
    }
}

/// Reads the flags and loads the keys. A flag with an empty value is an error, because an unset variable in a script
/// must not turn encryption off.
pub fn read(settings: &Settings) -> Result<Option<Keyring>, StartError> {
    let given = |name| settings.is_set(name).then(|| settings.text(name).to_owned());
    let sources = KeySources {
        file: given("encryption-key-file").map(PathBuf::from),
        command: given("encryption-key-command"),
        old_files: settings.list("encryption-old-key-file").into_iter().map(PathBuf::from).collect(),
        old_command: given("encryption-old-key-command").filter(|command| !command.is_empty()),
        command_timeout: settings.duration("encryption-key-command-timeout")?,
    };
    sources.load()
}

fn from_file(flag: &str, path: &Path) -> Result<MasterKey, StartError> {
    let name = path.as_os_str().as_encoded_bytes();
    let is_key = (name.len() == 64 || name.ends_with(b"=")) && MasterKey::parse(name).is_ok();
    if name.is_empty() || is_key && !path.exists() {
        return Err(StartError::config(format!("--{flag} must be the path of a file that holds the key")));
    }
    parse(File::open(path).and_then(read_limited), &format!("--{flag}: {}", path.display()))
}

fn parse(input: io::Result<Secret>, source: &str) -> Result<MasterKey, StartError> {
    let key = input.and_then(|bytes| MasterKey::parse(&bytes).map_err(io::Error::other));
    key.map_err(|error| StartError::config(format!("{source}: {error}")))
}

fn read_limited(input: impl Read) -> io::Result<Secret> {
    // Reserve it all, because growing would leave copies in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(INPUT_BYTES_MAX + 1));
    if input.take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > INPUT_BYTES_MAX {
        return Err(io::Error::other(format!("expected a 32-byte key, but got more than {INPUT_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

fn command_output(command: &str, timeout: Duration) -> io::Result<Secret> {
    let mut shell = Command::new("/bin/sh");
    // In its own process group, so that a whole pipeline can be killed.
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0);
    let mut child = shell.spawn().map_err(|error| io::Error::other(format!("cannot run /bin/sh: {error}")))?;
    match wait_for_output(&mut child, timeout) {
        Ok((status, output)) if status.success() => Ok(output),
        Ok((status, _)) => Err(io::Error::other(format!("the command failed ({status})"))),
        Err(error) => {
            // These fail only if the command has just exited.
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            let _ = child.wait();
            Err(error)
        }
    }
}

fn wait_for_output(child: &mut Child, timeout: Duration) -> io::Result<(std::process::ExitStatus, Secret)> {
    let started = Instant::now();
    let timed_out =
        || io::Error::other(format!("the command timed out after {timeout:?} (--encryption-key-command-timeout)"));
    let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let (sender, receiver) = mpsc::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(read_limited(stdout))))?;
    let output = receiver.recv_timeout(timeout).map_err(|_| timed_out())??;
    loop {
        match child.try_wait()? {
            Some(status) => return Ok((status, output)),
            None if started.elapsed() >= timeout => return Err(timed_out()),
            None => std::thread::sleep(EXIT_POLL_INTERVAL),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::ServerConfig;
    use quorate_crypto::{KeyId, MasterKey};
    use std::ffi::OsString;

    const HEX: &str = "0707070707070707070707070707070707070707070707070707070707070707";

    fn key_id(args: &[&str], env: &[(&str, &str)]) -> Result<Option<KeyId>, String> {
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let config = ServerConfig::parse(args.iter().map(OsString::from), env).map_err(|e| e.to_string())?;
        Ok(config.node.options.encryption.map(|keyring| keyring.current_id()))
    }

    #[test]
    fn the_key_comes_from_a_flag_a_variable_or_the_configuration_file() {
        let dir = tempfile::tempdir().unwrap();
        let [key, yaml] = ["key", "yaml"].map(|name| dir.path().join(name).display().to_string());
        std::fs::write(&key, format!("\u{feff}{HEX}\r\n")).unwrap();
        std::fs::write(&yaml, format!("encryption-key-command: cat {key}\nencryption-old-key-file: [{key}]\n"))
            .unwrap();
        let expected = Ok(Some(MasterKey::new([7; 32]).id()));
        assert_eq!(key_id(&["--encryption-key-file", &key], &[]), expected);
        assert_eq!(key_id(&[], &[("QUORATE_ENCRYPTION_KEY_FILE", &key)]), expected);
        assert_eq!(key_id(&["--config-file", &yaml], &[]), expected);
        assert_eq!(key_id(&[], &[]), Ok(None));
    }

    #[test]
    fn errors_name_the_cause_and_no_secret() {
        let as_path = format!("--encryption-key-file={HEX}");
        let failing = format!("--encryption-key-command=echo {HEX}; exit 3");
        let quick = "--encryption-key-command-timeout=50ms";
        for (args, expected) in [
            (&["--encryption-key-file="][..], "must be the path of a file"),
            (&[&as_path], "must be the path of a file"),
            (&["--encryption-key-file=/missing/key"], "--encryption-key-file: /missing/key: No such file"),
            (&["--encryption-key-file=/dev/null"], "must be 32 bytes (raw, hex or base64), but it is empty"),
            (&["--encryption-key-file=/dev/zero"], "more than 4096 bytes"),
            (&["--encryption-key-file=a", "--encryption-key-command=b"], "cannot be combined"),
            (&["--encryption-old-key-file=a"], "needs a current one"),
            (&["--encryption-key-command="], "it is empty"),
            (&[&failing], "--encryption-key-command: the command failed (exit status: 3)"),
            (&["--encryption-key-command=yes"], "more than 4096 bytes"),
            (&["--encryption-key-command=sleep 600 | cat", quick], "timed out after 50ms"),
            (&["--encryption-key-command=exec sleep 600 >&-", quick], "timed out after 50ms"),
        ] {
            let error = key_id(args, &[]).unwrap_err();
            assert!(error.contains(expected) && !error.contains(HEX), "{args:?}: {error}");
        }
    }
}
